//! Accounting of live blocks per file, and the bounded set of open handles.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use super::block_format::sealing_bytes;
use super::reader::SegmentFile;
use super::{Class, Location, SegmentId, SegmentUsage, Thrift};
use crate::keys::KeyId;

/// Handles kept open for reading.
pub(super) const OPEN_HANDLES: usize = 64;

#[derive(Debug)]
struct Account {
    class: Class,
    /// Still appended to, or needed by the log.
    open: bool,
    /// A block in it is damaged, so it is not compacted.
    set_aside: bool,
    /// An image needs it, so it is not deleted.
    pins: u32,
    key: Option<KeyId>,
    total_bytes: u64,
    live_bytes: u64,
    live_blocks: u32,
}

impl Account {
    fn new(class: Class, total_bytes: u64, key: Option<KeyId>) -> Self {
        let (open, set_aside, pins) = (false, false, 0);
        Self { class, open, set_aside, pins, key, total_bytes, live_bytes: 0, live_blocks: 0 }
    }

    fn is_retired(&self) -> bool {
        self.class == Class::Durable && !self.open && self.pins == 0 && self.live_blocks == 0
    }

    /// The bytes of the file, less those that only seal its live blocks. A copy of them would have these again.
    fn comparable_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(u64::from(self.live_blocks) * u64::from(sealing_bytes(self.key)))
    }

    /// Whether the file is worth rewriting, or can be deleted.
    fn is_wasteful(&self, thrift: Thrift) -> bool {
        let can_go = self.pins == 0 && (!self.set_aside || self.live_blocks == 0);
        can_go && thrift.rewrites(self.live_bytes, self.comparable_bytes())
    }
}

#[derive(Debug, Default)]
pub(super) struct Files {
    accounts: BTreeMap<SegmentId, Account>,
    /// References to each live shared block, by file and offset. For its file it counts once.
    shared: HashMap<(SegmentId, u32), u32>,
    /// Further references to live blocks, for a while.
    lent: BTreeMap<(SegmentId, u32), u32>,
}

impl Files {
    /// Adds a durable file of an earlier process.
    pub(super) fn found(&mut self, id: SegmentId, size: u64, key: Option<KeyId>) {
        self.accounts.insert(id, Account::new(Class::Durable, size, key));
    }

    /// Adds a file that is being appended to.
    pub(super) fn created(&mut self, id: SegmentId, class: Class, size: u64, key: Option<KeyId>) {
        self.accounts.insert(id, Account { open: true, ..Account::new(class, size, key) });
    }

    /// Returns where a block ends in its file.
    pub(super) fn end_of(&self, location: &Location) -> u64 {
        let key = self.accounts.get(&location.file).and_then(|account| account.key);
        u64::from(location.offset) + u64::from(location.len) + u64::from(sealing_bytes(key))
    }

    /// Adds or takes away a reason for a file to stay. Returns its size and its key.
    pub(super) fn pin(&mut self, id: SegmentId, is_pinned: bool) -> Option<(u64, Option<KeyId>)> {
        let account = self.accounts.get_mut(&id)?;
        account.pins = if is_pinned { account.pins + 1 } else { account.pins.saturating_sub(1) };
        Some((account.total_bytes, account.key))
    }

    /// Returns the files of a class that have another key and can be rewritten, with their sizes.
    pub(super) fn without_key(&self, class: Class, key: KeyId) -> Vec<(SegmentId, u64)> {
        let is_due =
            |a: &Account| a.class == class && a.key != Some(key) && !a.set_aside && a.live_blocks > 0;
        self.accounts.iter().filter(|(_, a)| is_due(a)).map(|(id, a)| (*id, a.total_bytes)).collect()
    }

    pub(super) fn bytes_by_key(&self) -> BTreeMap<Option<KeyId>, u64> {
        let mut bytes = BTreeMap::new();
        self.accounts
            .values()
            .for_each(|account| *bytes.entry(account.key).or_default() += account.total_bytes);
        bytes
    }

    /// Returns the durable files that have live blocks.
    pub(super) fn live(&self) -> Vec<SegmentId> {
        let live = self.accounts.iter().filter(|(_, a)| a.class == Class::Durable && a.live_blocks > 0);
        live.map(|(id, _)| *id).collect()
    }

    pub(super) fn size(&self, id: SegmentId) -> Option<u64> {
        self.accounts.get(&id).map(|account| account.total_bytes)
    }

    /// Counts a live block, or one more reference to a shared one; a block just written also extends the file.
    pub(super) fn add(&mut self, location: &Location) {
        let end = self.end_of(location);
        if let Some(account) = self.accounts.get_mut(&location.file) {
            account.total_bytes = account.total_bytes.max(end);
        }
        self.count(location);
    }

    /// As [`Self::add`], for a block that may lie beyond the end of its file.
    pub(super) fn count(&mut self, location: &Location) {
        if location.shared {
            let references = self.shared.entry((location.file, location.offset)).or_default();
            *references += 1;
            if *references > 1 {
                return;
            }
        }
        if let Some(account) = self.accounts.get_mut(&location.file) {
            account.live_bytes += u64::from(location.len);
            account.live_blocks += 1;
        }
    }

    /// Adds a reference to a shared block; false when it is dead or known to be damaged.
    pub(super) fn share(&mut self, location: &Location) -> bool {
        let sound = self.accounts.get(&location.file).is_some_and(|account| !account.set_aside);
        let references = self.shared.get_mut(&(location.file, location.offset)).filter(|_| sound);
        references.map(|references| *references += 1).is_some()
    }

    /// Adds a reference to a live block; false when its file is known to be damaged.
    pub(super) fn lend(&mut self, location: &Location) -> bool {
        let is_sound = self.accounts.get(&location.file).is_some_and(|account| !account.set_aside);
        if is_sound {
            *self.lent.entry((location.file, location.offset)).or_default() += 1;
        }
        is_sound
    }

    /// Keeps a file until it is [closed](Self::close); returns false if there is none.
    pub(super) fn reopen(&mut self, id: SegmentId) -> bool {
        self.accounts.get_mut(&id).map(|account| account.open = true).is_some()
    }

    /// Notes that nothing more is appended; returns whether the file is dead.
    pub(super) fn close(&mut self, id: SegmentId) -> bool {
        let Some(account) = self.accounts.get_mut(&id) else { return false };
        account.open = false;
        account.live_blocks == 0
    }

    /// Releases a block, or a reference to a shared one; returns whether the file is dead.
    pub(super) fn release(&mut self, location: &Location) -> bool {
        if let Some(lent) = self.lent.remove(&(location.file, location.offset)) {
            self.lent.extend((lent > 1).then_some(((location.file, location.offset), lent - 1)));
            return false;
        }
        if location.shared {
            let place = (location.file, location.offset);
            let references = self.shared.get_mut(&place);
            debug_assert!(references.is_some(), "released too often: {location:?}");
            match references {
                Some(references) if *references > 1 => {
                    *references -= 1;
                    return false;
                }
                Some(_) => drop(self.shared.remove(&place)),
                None => return false,
            }
        }
        let Some(account) = self.accounts.get_mut(&location.file) else { return false };
        debug_assert!(account.live_blocks > 0, "released twice: {location:?}");
        account.live_blocks = account.live_blocks.saturating_sub(1);
        account.live_bytes = account.live_bytes.saturating_sub(location.len.into());
        !account.open && account.live_blocks == 0
    }

    pub(super) fn retired(&self) -> Vec<SegmentId> {
        self.accounts.iter().filter(|(_, account)| account.is_retired()).map(|(id, _)| *id).collect()
    }

    pub(super) fn is_retired(&self, id: SegmentId) -> bool {
        self.accounts.get(&id).is_some_and(Account::is_retired)
    }

    pub(super) fn forget(&mut self, id: SegmentId) {
        self.accounts.remove(&id);
    }

    /// Excludes a file from the mostly dead ones.
    pub(super) fn set_aside(&mut self, id: SegmentId) {
        if let Some(account) = self.accounts.get_mut(&id) {
            account.set_aside = true;
        }
    }

    pub(super) fn mostly_dead(
        &self,
        class: Class,
        thrift: Thrift,
        live_bytes: &HashMap<SegmentId, u64>,
    ) -> Vec<SegmentId> {
        let mut found: Vec<_> = self
            .accounts
            .iter()
            .filter(|(_, a)| a.class == class && !a.open && !a.set_aside && a.live_blocks > 0)
            // A copy would only take more space while the file has to stay.
            .filter(|(_, a)| a.pins == 0 || thrift == Thrift::Busy)
            .map(|(id, a)| (live_bytes.get(id).copied().unwrap_or(0), a.comparable_bytes(), *id))
            .filter(|(live, total, _)| thrift.rewrites(*live, *total))
            .collect();
        found.sort_unstable();
        found.into_iter().map(|(_, _, id)| id).collect()
    }

    /// Returns the dead bytes of the files that are worth rewriting or can be deleted.
    pub(super) fn reclaimable(&self, class: Class, thrift: Thrift) -> u64 {
        let worth = self.accounts.values().filter(|a| a.class == class && a.is_wasteful(thrift));
        worth.map(|a| a.comparable_bytes() - a.live_bytes).sum()
    }

    pub(super) fn is_wasteful(&self, id: SegmentId, thrift: Thrift) -> bool {
        self.accounts.get(&id).is_some_and(|account| account.is_wasteful(thrift))
    }

    pub(super) fn usage(&self, class: Class) -> SegmentUsage {
        let mut usage = SegmentUsage::default();
        for account in self.accounts.values().filter(|a| a.class == class) {
            usage.files += 1;
            usage.bytes += account.total_bytes;
            usage.live_bytes += account.live_bytes;
        }
        usage
    }
}

/// The most recently used handles.
#[derive(Default)]
pub(super) struct Handles {
    recent: VecDeque<(SegmentId, Arc<SegmentFile>)>,
}

impl Handles {
    pub(super) fn get(&mut self, id: SegmentId) -> Option<Arc<SegmentFile>> {
        let at = self.recent.iter().position(|(known, _)| *known == id)?;
        let entry = self.recent.remove(at)?;
        let file = Arc::clone(&entry.1);
        self.recent.push_front(entry);
        Some(file)
    }

    pub(super) fn put(&mut self, id: SegmentId, file: Arc<SegmentFile>) {
        self.forget(id);
        self.recent.push_front((id, file));
        self.recent.truncate(OPEN_HANDLES);
    }

    pub(super) fn forget(&mut self, id: SegmentId) {
        self.recent.retain(|(known, _)| *known != id);
    }
}
