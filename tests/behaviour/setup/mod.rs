//! Profiles, identity and the command line.

mod certificates;
mod defaults;
mod hardened;
mod identity;
mod small_devices;
mod terminal;
