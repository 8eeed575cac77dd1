//! Exchanges, bindings and routing.

mod bindings;
mod declared_exchanges;
mod exchange_types;
mod recent_history;
mod reply_to;
mod routing;
