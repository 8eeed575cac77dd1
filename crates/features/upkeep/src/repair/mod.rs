//! Finds damaged blocks in segments, and repairs them from a sound copy: in memory, or on another node.
//!
//! A read that fails makes its file a *suspect*, whether it was for a consumer, a backup or the [scrubber](scrub). A
//! *round* (`rounds.rs`) checks all blocks of such files, rebuilds the damaged ones (`rebuilding.rs`) from *excerpts*
//! of any replicas (`excerpts.rs`), moves the others, and writes a checkpoint. Nothing else is stored: after a crash
//! the damage is found again. `parting.rs` keeps a removed replica for as long as its group needs it for that.
//! [`comparing`] finds replicas that lack messages although their blocks are sound.

mod blocks;
pub mod comparing;
pub(crate) mod excerpts;
pub(crate) mod parting;
mod rebuilding;
pub mod rounds;
pub mod scrub;
pub mod state;
