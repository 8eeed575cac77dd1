//! Notes that show backups and standbys where commits take effect. All but the last are empty, so no state has them.
//!
//! ```text
//! key: "commit(" | id u64     before a commit's changes in one place; the id is 0 if that is its session's log
//! key: "commit)"              after those changes
//! key: "commitd" | id u64     in the log of the node with the database `default`: the commit takes effect there next
//! key: "commitf" | id u64     in the same log: that database forgets its decision next
//! key: "commitl"              in that database; value: the id u64 of the last such commit
//! ```

use bytes::Bytes;
use posthouse_storage::engine::OWN_NOTES;
use posthouse_storage::engine::trace::{CHANGES_BEGIN, CHANGES_END};
use posthouse_vhosts::commit::parts::CommitId;
use posthouse_vhosts::database::{DEFAULT, group_of, is_database};
use posthouse_vhosts::queue::services::Services;
use posthouse_vhosts::replication::ids::GroupId;
use posthouse_vhosts::replication::lanes;
use posthouse_vhosts::replication::recorder::Recorder;

/// The key prefix of the note that a commit takes effect in the database next.
pub const IN_DATABASE: &[u8] = b"commitd";
/// The key prefix of the note that the database forgets a decision next.
pub const FORGOTTEN: &[u8] = b"commitf";
/// The key of the note with the last commit that has taken effect in the database.
pub const LAST_IN_DATABASE: &[u8] = b"commitl";

/// The id of all commits that are one record in the log of their session's node.
pub const LOCAL: CommitId = 0;

/// What a record means to a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Marker {
    /// A commit takes effect.
    Effect(CommitId),
    /// A decision is forgotten.
    Forgetting(CommitId),
}

impl Marker {
    /// Marks what `record` records in a group, or in the log.
    pub(crate) fn around(
        self,
        services: &Services,
        group: Option<GroupId>,
        recorder: &mut Recorder<'_>,
        record: impl FnOnce(&mut Recorder<'_>),
    ) {
        let is_copied = services.wal().is_some_and(|wal| wal.journals().may_have_any());
        let is_in_copied_database = is_copied && group == Some(group_of(DEFAULT));
        let key = |kind: &[u8], id: CommitId| [kind, &id.to_le_bytes()].concat();
        match self {
            // Any replica of a group may have a journal.
            Self::Effect(id) if group.map_or(is_copied, |group| !is_database(group)) => {
                put(recorder, group, &key(CHANGES_BEGIN, id), &Bytes::new());
                record(recorder);
                return put(recorder, group, CHANGES_END, &Bytes::new());
            }
            Self::Effect(id) if is_in_copied_database => {
                put(recorder, None, &key(IN_DATABASE, id), &Bytes::new());
                put(recorder, group, LAST_IN_DATABASE, &Bytes::copy_from_slice(&id.to_le_bytes()));
            }
            Self::Forgetting(id) if is_in_copied_database => {
                put(recorder, None, &key(FORGOTTEN, id), &Bytes::new())
            }
            _ => {}
        }
        record(recorder);
    }
}

/// Records a note of a group, or of the log.
pub(super) fn put(recorder: &mut Recorder<'_>, group: Option<GroupId>, key: &[u8], value: &Bytes) {
    recorder
        .record(group, |stage| _ = stage.shared_note(group.map_or(OWN_NOTES, lanes::queue_of), key, value));
}

/// Returns the id in a key of this kind.
pub fn read(key: &[u8], kind: &[u8]) -> Option<CommitId> {
    key.strip_prefix(kind)?.try_into().ok().map(CommitId::from_le_bytes)
}
