//! Profiles, identity and the command line.

mod certificates;
mod defaults;
mod greeting;
mod hardened;
mod identity;
mod printed_settings;
mod small_devices;
mod terminal;
