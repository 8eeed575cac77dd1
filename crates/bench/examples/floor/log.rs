//! The log and its replicas. A position is the number of bytes appended so far.
//!
//! ```text
//! leader to follower: the log's bytes, as they are
//! follower to leader: position u64, after each sync
//! ```

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};

use anyhow::{Context, Result, ensure};

const FILE_BYTES: u64 = 64 << 20;
/// The page cache may keep what one write brought as one folio, and a large folio makes each small sync slower.
const FILL_BYTES: usize = 16 << 10;
const FOLLOWER_READ_BYTES: usize = 4 << 20;
const POSITION_BYTES: usize = size_of::<u64>();

/// A file that is overwritten in a circle, so that no sync has to record its size or its blocks.
pub(crate) struct LogFile {
    file: File,
    offset: u64,
    position: u64,
    /// Gets the position after each sync, and is synced in turn.
    mark: Option<File>,
}

impl LogFile {
    /// Creates the file and writes all of it once.
    pub(crate) fn create(path: &Path, syncs_twice: bool) -> io::Result<Self> {
        let mut file = File::create_new(path)?;
        for _ in (0..FILE_BYTES).step_by(FILL_BYTES) {
            file.write_all(&[0; FILL_BYTES])?;
        }
        file.sync_all()?;
        let mark = syncs_twice.then(|| File::create_new(path.with_extension("mark"))).transpose()?;
        Ok(Self { file, offset: 0, position: 0, mark })
    }

    /// Writes and syncs; returns the position after these bytes.
    fn persist(&mut self, bytes: &[u8]) -> io::Result<u64> {
        let length = bytes.len() as u64;
        if self.offset + length > FILE_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(bytes, self.offset)?;
        self.file.sync_data()?;
        self.offset += length;
        self.position += length;
        if let Some(mark) = &self.mark {
            mark.write_all_at(&self.position.to_be_bytes(), 0)?;
            mark.sync_data()?;
        }
        Ok(self.position)
    }
}

/// Persists what a leader sends, until it disconnects.
pub(crate) fn follow(mut leader: TcpStream, file: &mut LogFile) -> Result<()> {
    leader.set_nodelay(true)?;
    let mut buffer = vec![0; FOLLOWER_READ_BYTES];
    loop {
        match leader.read(&mut buffer)? {
            0 => return Ok(()),
            read => leader.write_all(&file.persist(&buffer[..read])?.to_be_bytes())?,
        }
    }
}

/// The leader's log, which commits in groups.
pub(crate) struct Log {
    writer: Writer,
    followers: Vec<TcpStream>,
    /// Bytes that the writer has not got yet.
    staged: Vec<u8>,
    /// How many of them the followers have got.
    replicated: usize,
    appended: u64,
    /// The position that somebody waits for.
    awaited: u64,
    /// How far each follower has synced, and last the leader.
    synced: Vec<u64>,
    /// Where each follower reports its position, and last the writer's thread if there is one.
    reports: Vec<OwnedFd>,
}

enum Writer {
    Inline(LogFile),
    /// A thread that exchanges each full buffer for an empty one, and so has one batch at a time.
    Thread {
        full: Sender<Vec<u8>>,
        empty: Receiver<Vec<u8>>,
    },
}

impl Log {
    /// Connects to the followers. With `overlap`, another thread writes the file.
    pub(crate) fn new(file: LogFile, overlap: bool, followers: &[SocketAddr]) -> Result<Self> {
        let connect = |address: &SocketAddr| TcpStream::connect(address).with_context(|| address.to_string());
        let followers: Vec<TcpStream> = followers.iter().map(connect).collect::<Result<_>>()?;
        let mut reports = Vec::new();
        for follower in &followers {
            follower.set_nodelay(true)?;
            reports.push(follower.try_clone()?.into());
        }
        let writer = if overlap {
            let (ours, theirs) = UnixStream::pair()?;
            reports.push(ours.into());
            spawn_writer(file, theirs)?
        } else {
            Writer::Inline(file)
        };
        let synced = vec![0; followers.len() + 1];
        Ok(Self {
            writer,
            followers,
            staged: Vec::new(),
            replicated: 0,
            appended: 0,
            awaited: 0,
            synced,
            reports,
        })
    }

    /// Returns whether there are followers.
    pub(crate) fn is_replicated(&self) -> bool {
        !self.followers.is_empty()
    }

    /// Returns the sockets for which [`Self::read_report`] is to be called when they are readable.
    pub(crate) fn reports(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.reports.iter().map(AsFd::as_fd)
    }

    /// Appends a record that is to be synced; returns the position after it.
    pub(crate) fn append(&mut self, record: &[u8]) -> u64 {
        self.append_lazily(record);
        self.awaited = self.appended;
        self.appended
    }

    /// Appends a record that nobody waits for. It goes with the next one that is synced.
    pub(crate) fn append_lazily(&mut self, record: &[u8]) {
        self.staged.extend_from_slice(record);
        self.appended += record.len() as u64;
    }

    /// Sends the followers what is new, unless nothing that is staged is awaited.
    pub(crate) fn replicate(&mut self) -> Result<()> {
        let new = &self.staged[self.replicated..];
        if self.is_awaited() {
            self.followers.iter().try_for_each(|mut follower| follower.write_all(new))?;
            self.replicated = self.staged.len();
        }
        Ok(())
    }

    /// Syncs what is staged and awaited, or hands it to the writer's thread if that is idle. Follows
    /// [`Self::replicate`].
    pub(crate) fn sync(&mut self) -> Result<()> {
        if !self.is_awaited() {
            return Ok(());
        }
        match &mut self.writer {
            Writer::Inline(file) => self.synced[self.followers.len()] = file.persist(&self.staged)?,
            Writer::Thread { full, empty } => {
                let Ok(next) = empty.try_recv() else { return Ok(()) };
                full.send(std::mem::replace(&mut self.staged, next))?;
            }
        }
        self.staged.clear();
        self.replicated = 0;
        Ok(())
    }

    /// Returns whether [`Self::sync`] would wait for the disk.
    pub(crate) fn sync_would_block(&self) -> bool {
        matches!(self.writer, Writer::Inline(_)) && self.is_awaited()
    }

    /// Returns whether somebody waits for a staged record.
    fn is_awaited(&self) -> bool {
        self.awaited > self.appended - self.staged.len() as u64
    }

    /// Reads how far a replica has synced.
    pub(crate) fn read_report(&mut self, replica: usize) -> Result<()> {
        let mut buffer = [0; 64 * POSITION_BYTES];
        let read = rustix::io::read(&self.reports[replica], &mut buffer)?;
        ensure!(
            read.is_multiple_of(POSITION_BYTES),
            "expected whole positions of replica {replica}, got {read} bytes"
        );
        let last = buffer[..read].last_chunk().with_context(|| format!("replica {replica} has ended"))?;
        self.synced[replica] = u64::from_be_bytes(*last);
        Ok(())
    }

    /// Returns the position up to which a majority has synced.
    pub(crate) fn committed(&self) -> u64 {
        let replicas_at = |position: u64| self.synced.iter().filter(|synced| **synced >= position).count();
        let of_majority = self.synced.iter().copied().filter(|at| 2 * replicas_at(*at) > self.synced.len());
        of_majority.max().unwrap_or(0)
    }
}

/// Starts the thread that writes the file. If it fails, the server sees the end of `report`.
fn spawn_writer(mut file: LogFile, mut report: UnixStream) -> Result<Writer> {
    let ((full, batches), (emptied, empty)) = (mpsc::channel::<Vec<u8>>(), mpsc::channel());
    emptied.send(Vec::new())?;
    std::thread::spawn(move || -> Result<()> {
        for batch in batches {
            let position = file.persist(&batch)?;
            emptied.send(batch)?;
            report.write_all(&position.to_be_bytes())?;
        }
        Ok(())
    });
    Ok(Writer::Thread { full, empty })
}
