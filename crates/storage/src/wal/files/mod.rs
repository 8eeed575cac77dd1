//! The files of the log: their creation, recycling, and a full disk.

pub(super) mod log_file;
pub(super) mod open_file;
pub(super) mod ring;
pub(super) mod room;
pub(super) mod shortage;
pub(super) mod spacing;
