//! Messages that one protocol publishes and the same or another one receives.

pub(crate) mod openwire;
pub(crate) mod originals;
mod others;
pub(crate) mod packs;
mod pairs;
mod sessions;
mod views;
