//! Which consumer gets a message, when, and how often.

pub(super) mod delays;
mod delivery_limit;
mod groups;
mod selecting;
mod single_active;
mod turns;
