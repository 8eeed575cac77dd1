//! How clients connect and log in, and the sessions and wills that outlive their connections.

mod listeners;
mod scram;
mod sessions;
mod tokens;
mod wills;
