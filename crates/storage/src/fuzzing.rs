//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

pub use crate::checkpoint::fuzz as checkpoint_file;
pub use crate::engine::trace::fuzz as trace;
pub use crate::keys::source::fuzz as key_file;
pub use crate::meta::spare::fuzz as spare_definitions;
pub use crate::segment::block_format::fuzz as segment_headers;
pub use crate::wal::log_format::fuzz as log_headers;
pub use crate::wal::mark::fuzz as log_mark;
