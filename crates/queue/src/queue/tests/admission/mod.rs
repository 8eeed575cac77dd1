//! Which messages a queue accepts: length limits, deduplication and publisher numbers.

mod limits;
mod producers;
mod unique;
mod window;
