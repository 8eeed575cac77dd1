//! Where listeners are, and the sockets of their clients: TCP and Unix sockets with one interface.

mod address;
mod listener;
mod stream;
pub mod unix;
pub mod wrong_port;

pub use address::{Address, Source};
pub use listener::{Bound, Listener, Suspended, bind};
pub use stream::Stream;
