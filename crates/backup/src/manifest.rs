//! The manifest of a backup, which is JSON and is never encrypted. It has no name of a queue or a user.
//!
//! ```text
//! {"format":1, "sha256":"of the bytes of the next value, in hexadecimal", "backup":{
//!   "id":"20261229T210813.042Z", "broker":"7c1e...", "version":"0.1.0", "began_ms":..., "ended_ms":...,
//!   "key":null, "keys":[], "missing":[], "written_bytes":...,
//!   "images":[{"node":"rabbit@a", "homes":[1], "groups":[1, 2], "audit_head":null, "cutoff":96,
//!              "files":[{"kind":"states", "pieces":[{"name":"9f86...", "bytes":812}]},
//!                       {"kind":{"segment":7}, "pieces":[...]}, ...]}]}}
//! ```
//!
//! A backup with tiered streams has version 2, and `"tiered":{"to":"s3://bucket/prod", "bytes":..., "pieces":[...]}`.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use time::OffsetDateTime;

use crate::objects::Digest;

/// The newest version.
const FORMAT: u32 = 2;

/// What a backup consists of.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// When it began, in a form that sorts.
    pub id: String,
    /// The id of the cluster or of the standalone broker.
    pub broker: String,
    /// The version of Posthouse.
    pub version: String,
    /// Milliseconds since the Unix epoch.
    pub began_ms: u64,
    /// The same.
    pub ended_ms: u64,
    /// The id of the key that its objects are sealed with.
    pub key: Option<String>,
    /// The ids of all keys that a restore needs.
    pub keys: Vec<String>,
    /// What a partial backup lacks; empty for a whole one.
    pub missing: Vec<String>,
    /// Bytes of the objects that the target did not have before.
    pub written_bytes: u64,
    /// One for each node. The definitions of the first count for the cluster.
    pub images: Vec<NodeImage>,
    /// The objects of its streams, if they have any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tiered: Option<Tiered>,
}

/// The part of a backup that stays in the store of [tiered streams](crate::tiered).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tiered {
    /// That store. Only a partial backup may not know it.
    pub to: Option<String>,
    /// The size of the objects there.
    pub bytes: u64,
    /// Their handles, one after the other.
    pub pieces: Vec<Piece>,
}

/// The share of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeImage {
    /// Its name.
    pub node: String,
    /// The numbers of the nodes whose classic queues it has; none for a standalone broker, which has all.
    pub homes: Option<Vec<u16>>,
    /// The replication groups whose queues it contributes.
    pub groups: Vec<u16>,
    /// The head of its audit log.
    pub audit_head: Option<String>,
    /// The position in its late journal up to which decided transactions count. None if there is no late journal, or
    /// the backup is of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutoff: Option<u64>,
    /// Its bytes.
    pub files: Vec<File>,
}

/// A run of bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct File {
    /// What they are.
    pub kind: Kind,
    /// The objects that have them, in order.
    pub pieces: Vec<Piece>,
}

/// What a file is. `posthouse_storage::engine::Part` has most of them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A dump of the metadata store.
    Definitions,
    /// The states of the queues.
    States,
    /// The journal up to its mark.
    Journal,
    /// The journal after it.
    LateJournal,
    /// The segment file with this number.
    Segment(u64),
    /// The SQLite file of the database `default`.
    Database,
}

/// An object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Piece {
    /// Its name in the folder `objects`.
    pub name: String,
    /// Its size there.
    pub bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    format: u32,
    sha256: String,
    #[serde(borrow)]
    backup: &'a RawValue,
}

impl Manifest {
    /// Returns the id of a backup that begins at this time.
    pub fn id_at(ms: u64) -> String {
        let time =
            OffsetDateTime::from_unix_timestamp((ms / 1000) as i64).unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.to_hms());
        format!("{year}{:02}{day:02}T{hour:02}{minute:02}{second:02}.{:03}Z", u8::from(month), ms % 1000)
    }

    /// Whether it lacks nothing.
    pub fn is_whole(&self) -> bool {
        self.missing.is_empty()
    }

    /// All its objects; some may repeat.
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        let of_images = self.images.iter().flat_map(|image| &image.files).flat_map(|file| &file.pieces);
        of_images.chain(self.tiered.iter().flat_map(|tiered| &tiered.pieces))
    }

    /// The bytes that it needs in the store of tiered streams.
    pub fn tiered_bytes(&self) -> u64 {
        self.tiered.as_ref().map_or(0, |tiered| tiered.bytes)
    }

    /// The bytes that a restore reads.
    pub fn bytes(&self) -> u64 {
        self.pieces().fold(0, |sum, piece| sum.saturating_add(piece.bytes))
    }

    pub(crate) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let backup = &serde_json::value::to_raw_value(self)?;
        serde_json::to_vec(&Envelope {
            format: if self.tiered.is_some() { FORMAT } else { 1 },
            sha256: Digest::of(backup.get().as_bytes()).to_string(),
            backup,
        })
    }

    /// Reads a manifest. An error continues a sentence that begins with its name.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let damaged = |error| format!("is damaged: {error}");
        let Version { format } = serde_json::from_slice(bytes).map_err(damaged)?;
        if format > FORMAT {
            return Err(format!(
                "has format {format}, this version reads formats up to {FORMAT}: use a newer version"
            ));
        }
        let Envelope { sha256, backup, .. } = serde_json::from_slice(bytes).map_err(damaged)?;
        match Digest::of(backup.get().as_bytes()).to_string() == sha256 {
            true => serde_json::from_str(backup.get()).map_err(damaged),
            false => Err("is damaged: its checksum does not match".to_owned()),
        }
    }
}
