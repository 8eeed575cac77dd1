//! Blocking calls of `object_store`. An object appears whole or not at all, and is durable when its write returns.

mod ranges;
mod requests;
mod s3;

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::prefix::PrefixStore;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use posthouse_model::sync::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::target::{S3Settings, Target};
use crate::{Error, Purpose, Result, Watcher, yield_to_clients};

/// How often a wait looks whether it is cancelled. A quicker call still ends, such as the deletion of a lock.
const CANCEL_PERIOD: Duration = Duration::from_secs(1);

/// An open target.
pub(crate) struct Store {
    objects: Arc<dyn ObjectStore>,
    runtime: Arc<Runtime>,
    target: Target,
    is_cancelled: OnceLock<Arc<AtomicBool>>,
    delays: Arc<Delays>,
}

/// Tells a watcher when the reason for retries changes.
#[derive(Default)]
struct Delays {
    watcher: OnceLock<Watcher>,
    last: Mutex<Option<String>>,
}

impl Delays {
    fn report(&self, reason: Option<String>) {
        let mut last = self.last.lock();
        if let Some(watcher) = self.watcher.get().filter(|_| *last != reason) {
            watcher(reason.as_deref());
            *last = reason;
        }
    }
}

impl std::fmt::Debug for Delays {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Delays").finish_non_exhaustive()
    }
}

/// A write that is under way.
pub(crate) struct Writing(String, JoinHandle<object_store::Result<()>>);

/// An object of a folder.
pub(crate) struct Listed {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// By the clock of the store.
    pub(crate) modified_ms: i64,
}

impl Store {
    /// Opens a target. Only if it `creates`, a missing directory is made.
    pub(crate) fn open(target: &Target, s3: &S3Settings, purpose: Purpose, creates: bool) -> Result<Self> {
        let failed = |problem: String| Error(format!("{target}: {problem}"));
        let delays = Arc::<Delays>::default();
        let objects: Arc<dyn ObjectStore> = match target {
            Target::Directory(path) => Arc::new(directory(path, purpose, creates).map_err(failed)?),
            Target::S3 { bucket, prefix } => Arc::new(PrefixStore::new(
                s3::open(bucket, s3, purpose, delays.clone()).map_err(failed)?,
                &**prefix,
            )),
        };
        let runtime = runtime(purpose).map_err(|error| failed(format!("cannot start a thread: {error}")))?;
        Ok(Self { objects, runtime, target: target.clone(), is_cancelled: OnceLock::new(), delays })
    }

    pub(crate) fn cancel_by(&self, flag: Arc<AtomicBool>) {
        self.is_cancelled.get_or_init(|| flag);
    }

    pub(crate) fn report_delays(&self, watcher: Watcher) {
        self.delays.watcher.get_or_init(|| watcher);
    }

    fn check_cancelled(&self) -> Result<()> {
        match self.is_cancelled.get().is_some_and(|flag| flag.load(Ordering::Relaxed)) {
            true => Err(Error::cancelled()),
            false => Ok(()),
        }
    }

    /// Sleeps, unless it is cancelled.
    pub(crate) fn pause(&self, time: Duration) -> Result<()> {
        self.check_cancelled().map(|()| std::thread::sleep(time))
    }

    fn wait<T>(&self, call: impl Future<Output = T>) -> Result<T> {
        self.wait_while(call, &|| true)?.ok_or_else(Error::cancelled)
    }

    /// Returns none if the call was given up, with its retries.
    fn wait_while<T>(
        &self,
        call: impl Future<Output = T>,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Option<T>> {
        self.runtime.block_on(async {
            let mut call = std::pin::pin!(call);
            while is_wanted() {
                match tokio::time::timeout(CANCEL_PERIOD, &mut call).await {
                    Ok(answer) => return Ok(Some(answer)),
                    Err(_) => self.check_cancelled()?,
                }
            }
            Ok(None)
        })
    }

    pub(crate) fn begin_put(&self, name: &str, bytes: Vec<u8>) -> Writing {
        let (objects, key) = (self.objects.clone(), Key::from(name));
        Writing(
            name.to_owned(),
            self.runtime.spawn(async move { objects.put(&key, bytes.into()).await.map(drop) }),
        )
    }

    pub(crate) fn finish(&self, Writing(name, task): Writing) -> Result<()> {
        let written = self.wait(task)?.unwrap_or_else(|source| Err(source.into()));
        written.map_err(|error| self.failed("write", &name, &error))
    }

    /// Returns false if it was no longer wanted. The object may then have been written or not.
    pub(crate) fn put_while(&self, name: &str, bytes: Vec<u8>, is_wanted: &dyn Fn() -> bool) -> Result<bool> {
        let written =
            self.wait_while(async { self.objects.put(&name.into(), bytes.into()).await }, is_wanted)?;
        Ok(written.transpose().map_err(|error| self.failed("write", name, &error))?.is_some())
    }

    pub(crate) fn get(&self, name: &str) -> Result<Vec<u8>> {
        let read = self.wait(async { self.objects.get(&name.into()).await?.bytes().await })?;
        read.map(Vec::from).map_err(|error| match error {
            object_store::Error::NotFound { .. } => Error(format!("{}/{name} is missing", self.target)),
            error => self.failed("read", name, &error),
        })
    }

    pub(crate) fn list(&self, folder: &str) -> Result<Vec<Listed>> {
        let mut all = Vec::new();
        self.each(folder, &mut |object| all.push(object)).map(|()| all)
    }

    pub(crate) fn each(&self, folder: &str, visit: &mut dyn FnMut(Listed)) -> Result<()> {
        let listed = |object: ObjectMeta| Listed {
            name: object.location.filename().unwrap_or_default().to_owned(),
            bytes: object.size,
            modified_ms: object.last_modified.timestamp_millis(),
        };
        let visit = |object| visit(listed(object));
        let all =
            self.wait(async { self.objects.list(Some(&folder.into())).map_ok(visit).try_collect().await })?;
        all.map_err(|error| self.failed("list", folder, &error))
    }

    /// Returns false if it was no longer wanted. A missing object is no error.
    pub(crate) fn delete_while(&self, name: &str, is_wanted: &dyn Fn() -> bool) -> Result<bool> {
        match self.wait_while(async { self.objects.delete(&name.into()).await }, is_wanted)? {
            None => Ok(false),
            Some(Ok(()) | Err(object_store::Error::NotFound { .. })) => Ok(true),
            Some(Err(error)) => Err(self.failed("delete", name, &error)),
        }
    }

    /// Deletes what interrupted writes have left in a directory, which no list shows, if it has this age.
    pub(crate) fn delete_unfinished(&self, folder: &str, is_name: &dyn Fn(&str) -> bool, age: Duration) {
        let Target::Directory(path) = &self.target else { return };
        let files = std::fs::read_dir(path.join(folder)).into_iter().flatten().flatten();
        let is_unfinished = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str()?.split_once('#'));
            let found_age = || path.metadata().ok()?.modified().ok()?.elapsed().ok();
            name.is_some_and(|(name, _)| is_name(name)) && found_age().unwrap_or_default() >= age
        };
        // The next call tries again.
        files.map(|file| file.path()).filter(is_unfinished).for_each(|path| _ = std::fs::remove_file(path));
    }

    fn failed(&self, action: &str, name: &str, error: &object_store::Error) -> Error {
        Error(format!("cannot {action} {}/{name}: {}", self.target, cause(error)))
    }
}

fn runtime(purpose: Purpose) -> std::io::Result<Arc<Runtime>> {
    /// Never dropped, because the last owner of a store may be one of its own tasks.
    static OF_STREAMS: Mutex<Option<Arc<Runtime>>> = Mutex::new(None);
    let (mut threads, mut shared) = (Builder::new_multi_thread(), OF_STREAMS.lock());
    // Idle threads are woken in turn, so with the usual ten seconds a trickle of requests keeps those of every burst.
    threads.enable_all().thread_keep_alive(std::time::Duration::from_millis(200));
    Ok(match (purpose, &*shared) {
        (Purpose::Backups, _) => Arc::new(
            threads.worker_threads(1).thread_name("backup").on_thread_start(yield_to_clients).build()?,
        ),
        (Purpose::Streams, Some(runtime)) => runtime.clone(),
        (Purpose::Streams, None) => {
            shared.insert(Arc::new(threads.worker_threads(2).thread_name("tiering-io").build()?)).clone()
        }
    })
}

/// The innermost error, in one line.
fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    s3::brief(
        &std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error).to_string(),
    )
}

fn directory(path: &Path, purpose: Purpose, creates: bool) -> std::result::Result<LocalFileSystem, String> {
    if path.exists() && !path.is_dir() {
        return Err("expected a directory, got a file".to_owned());
    }
    // The objects are messages and password hashes, and the directory itself may have been made for all to read.
    let objects = path.join(match purpose {
        Purpose::Backups => crate::objects::FOLDER,
        Purpose::Streams => crate::tiered::STREAMS,
    });
    if creates && !objects.is_dir() {
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(objects);
        let mut parents = path.ancestors().take(2).filter_map(|parent| std::fs::File::open(parent).ok());
        made.and_then(|()| parents.try_for_each(|parent| parent.sync_all()))
            .map_err(|error| error.to_string())?;
    }
    std::fs::read_dir(path).map_err(|error| error.to_string())?;
    Ok(LocalFileSystem::new_with_prefix(path).map_err(|error| error.to_string())?.with_fsync(true))
}
