//! How the HTTP API hands a command of `ctl` to the crate that runs commands. Neither of the two knows the other.

use std::net::IpAddr;
use std::sync::Arc;

use posthouse_auth::authorities::Identity;

/// A user who has logged in to the HTTP API, and what the settings of the API forbid.
#[derive(Debug)]
pub struct RemoteUser {
    /// The user.
    pub identity: Arc<Identity>,
    /// The address of the user's machine.
    pub address: IpAddr,
    /// Whether setting and clearing operator policies is refused.
    pub locks_operator_policies: bool,
    /// Whether adding and removing replicas is refused.
    pub locks_replicas: bool,
}

/// Runs commands for users of the HTTP API.
pub trait RemoteCommands: std::fmt::Debug + Send + Sync {
    /// Checks, records and runs one request of the control socket's protocol, and returns the line of the answer.
    /// Call this on a blocking thread of the runtime.
    fn run(&self, user: &RemoteUser, request: &[u8]) -> String;
}
