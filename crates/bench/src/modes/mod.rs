//! Benchmarks other than message throughput.

pub(super) mod bindings;
pub(super) mod expiring;
pub(super) mod fdatasync;
pub(super) mod idle;
pub(super) mod sink;
pub(super) mod start;
