//! The rules of the protocol: packets, refusals, negotiated limits and timeouts.

mod packets;
mod refusals;
mod terms;
mod times;
