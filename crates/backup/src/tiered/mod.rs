//! The store of tiered streams, which any number of brokers may share:
//!
//! ```text
//! streams/OWNER/STREAM-FIRST-END-ID   old messages of a stream: see `format.rs`
//! claims/OWNER-RUN-ID                 empty; an object may have been recorded: see `claims.rs`
//! holds/NAME                          the objects that a backup or another broker needs: see `holds.rs`
//! heirs/HEIR-OWNER                    empty; a broker has taken over the folder of one that is gone
//! inventories/OWNER                   the objects that each stream had at the last sweep: see `orphans.rs`
//! marks/OWNER                         since when objects are not needed: see `sweep.rs`
//! stamps/IDENTITY                     how far a data directory has come: see `stamps.rs`
//! ```
//!
//! What the units of an object mean is the business of `posthouse-queue`. All calls but [`Tier::read`] block.

mod backups;
mod claims;
mod format;
mod holds;
mod list;
mod orphans;
mod receipts;
mod releasing;
mod stamps;
mod sweep;
#[cfg(test)]
#[cfg(feature = "stores")]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use posthouse_model::sync::Mutex;
use posthouse_storage::keys::{Key, Keyring};

use crate::store::Store;
use crate::target::{S3Settings, Target};
use crate::{Error, Purpose, Result};
pub use claims::Claim;
pub use format::{Handle, Name, Packing, Units};
pub use holds::{HoldRow, Run};
pub use orphans::StreamCensus;
pub use releasing::Unheld;
pub use sweep::{Census, Sweeper, Swept};

pub(crate) const STREAMS: &str = "streams";

/// How much of the end of an upload is read back.
const READ_BACK_BYTES: usize = 4096;

/// How many missing objects an error names.
const NAMED_MAX: usize = 10;

/// Why an object cannot be written or read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct ObjectError {
    /// One line that shows no secret.
    pub text: String,
    /// The object is missing or damaged, or its key is missing. Any other failure may pass by itself.
    pub is_lasting: bool,
}

impl ObjectError {
    /// A failure that needs an operator.
    pub fn lasting(text: String) -> Self {
        Self { text, is_lasting: true }
    }
}

impl From<Error> for ObjectError {
    fn from(Error(text): Error) -> Self {
        Self { text, is_lasting: false }
    }
}

/// Takes the content of each unit of a read.
pub type OnRead = Box<dyn FnOnce(Vec<std::result::Result<Vec<u8>, ObjectError>>) + Send>;

/// An open store. A request that fails is repeated for a few seconds only.
pub struct Tier {
    target: Target,
    s3: S3Settings,
    store: Mutex<Arc<Store>>,
}

impl Tier {
    /// Opens a store without contacting S3. Only if it `creates`, a missing directory is made.
    ///
    /// # Errors
    /// The directory cannot be used, or the settings for S3 are incomplete.
    pub fn open(target: &Target, s3: &S3Settings, creates: bool) -> Result<Self> {
        let store = Mutex::new(Arc::new(Store::open(target, s3, Purpose::Streams, creates)?));
        Ok(Self { target: target.clone(), s3: s3.clone(), store })
    }

    /// Reads the credentials again.
    ///
    /// # Errors
    /// As [`Self::open`]. The earlier ones stay in use.
    pub fn reopen(&self) -> Result<()> {
        let store = Store::open(&self.target, &self.s3, Purpose::Streams, false);
        store.map(|store| *self.store.lock() = Arc::new(store))
    }

    /// Where it is.
    pub fn target(&self) -> &Target {
        &self.target
    }

    fn store(&self) -> Arc<Store> {
        self.store.lock().clone()
    }

    /// Names an object to operators.
    pub fn place(&self, name: Name) -> String {
        format!("{}/{name}", self.target)
    }

    /// Writes an object, and calls `written`. S3 compares it with its checksum. Reading its end back then shows that it
    /// is all there, and that this login can read ranges of it.
    ///
    /// # Errors
    /// Any of that fails, or the object is no longer wanted.
    pub fn upload(&self, object: Packing, is_wanted: &dyn Fn() -> bool, written: fn()) -> Result<Handle> {
        let ((handle, bytes), store) = (object.finish(), self.store());
        let (path, place) = (handle.name.to_string(), self.place(handle.name));
        let end = bytes[bytes.len().saturating_sub(READ_BACK_BYTES)..].to_vec();
        if !store.put_while(&path, bytes, is_wanted)? {
            return Err(Error(format!("the upload of {place} was given up")));
        }
        written();
        let found = store.get_range(&path, handle.bytes - end.len() as u64..handle.bytes)?;
        (found == Some(end))
            .then_some(handle)
            .ok_or_else(|| Error(format!("{place} differs from its upload")))
    }

    /// Reads adjacent units with one request, and returns at once. `done` is called on a thread of the store.
    pub fn read(&self, handle: &Handle, keys: Option<&Keyring>, units: Vec<Range<u64>>, done: OnRead) {
        let (name, place, key) = (handle.name, self.place(handle.name), self.key_of(handle, keys));
        let (start, end) =
            units.first().zip(units.last()).map_or((0, 0), |(first, last)| (first.start, last.end));
        let arrived = move |found: Result<Option<&[u8]>>| {
            let open = |unit: &Range<u64>| {
                let bytes =
                    found.clone()?.ok_or_else(|| ObjectError::lasting(format!("{place} is missing")))?;
                let [from, to] = [unit.start, unit.end].map(|at| at.saturating_sub(start) as usize);
                let bytes = bytes.get(from..to).unwrap_or_default();
                let content = format::open_unit(name, key.clone()?.as_deref(), unit.start, bytes);
                content
                    .ok_or_else(|| ObjectError::lasting(format!("{place} is damaged at byte {}", unit.start)))
            };
            done(units.iter().map(open).collect());
        };
        self.store().begin_get_range(name.to_string(), start..end, Box::new(arrived));
    }

    /// Finds the key of an object, if it has one.
    ///
    /// # Errors
    /// That is not among these.
    pub fn key_of(
        &self,
        handle: &Handle,
        keys: Option<&Keyring>,
    ) -> std::result::Result<Option<Arc<Key>>, ObjectError> {
        let lacking = |id| format!("{} needs the encryption key {id}", self.place(handle.name));
        let find = |id| keys.and_then(|keys| keys.get(id)).ok_or_else(|| ObjectError::lasting(lacking(id)));
        handle.key.map(find).transpose()
    }

    /// Reads a whole object, and checks it.
    ///
    /// # Errors
    /// It is missing or damaged, or its key is missing.
    pub fn verify(&self, handle: &Handle, keys: Option<&Keyring>) -> Result<()> {
        let key = self.key_of(handle, keys).map_err(|lacking| Error(lacking.text))?;
        format::check(handle, key.as_deref(), &self.store().get(&handle.name.to_string())?)
            .map_err(|at| Error(format!("{} is damaged at byte {at}", self.place(handle.name))))
    }

    /// Reads and checks an object that is known only by its name.
    ///
    /// # Errors
    /// The object is missing or damaged, or its key is missing.
    pub fn read_whole(&self, name: Name, keys: Option<&Keyring>) -> Result<(Handle, Units)> {
        let bytes = self.store().get(&name.to_string())?;
        let (handle, mut units) = (format::handle_of(name, &bytes), Units::new());
        let key = self.key_of(&handle, keys).map_err(|lacking| Error(lacking.text))?;
        format::each_unit(&handle, key.as_deref(), &bytes, &mut |place, content| {
            units.push((place, content))
        })
        .map_err(|at| Error(format!("{} is damaged at byte {at}", self.place(name))))?;
        Ok((handle, units))
    }

    /// Whether an object is there.
    ///
    /// # Errors
    /// The store does not answer.
    pub fn has(&self, name: Name) -> Result<bool> {
        self.store().has(&name.to_string())
    }

    /// Checks that these objects are there with their sizes, without reading them.
    ///
    /// # Errors
    /// Names the first few that are not.
    pub fn check_present(&self, objects: &[Handle]) -> Result<()> {
        let mut missing: BTreeMap<_, _> = objects.iter().map(|object| (object.name, object.bytes)).collect();
        for owner in objects.iter().map(|object| object.name.owner).collect::<BTreeSet<_>>() {
            self.each_object(owner, &mut |name, bytes| {
                if missing.get(&name) == Some(&bytes) {
                    missing.remove(&name);
                }
            })?;
        }
        if missing.is_empty() {
            return Ok(());
        }
        let named = Vec::from_iter(missing.keys().take(NAMED_MAX).map(|name| self.place(*name))).join(", ");
        let (count, all) = (missing.len(), objects.len());
        let verb = if count == 1 { "is" } else { "are" };
        let more = if count > NAMED_MAX { " and others" } else { "" };
        Err(Error(format!("{named}{more} {verb} missing or incomplete ({count} of {all} objects)")))
    }

    /// Passes the objects of an owner's folder to `visit`, with their sizes.
    ///
    /// # Errors
    /// The store cannot be listed.
    pub fn each_object(&self, owner: u64, visit: &mut dyn FnMut(Name, u64)) -> Result<()> {
        self.store().each(&Name::folder(owner), &mut |file| {
            Name::parse(owner, &file.name).into_iter().for_each(|name| visit(name, file.bytes));
        })
    }
}

/// The entry point for `crates/fuzz`.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    format::fuzz(input);
    list::fuzz(input);
}
