//! Errors of listeners that cannot be bound, and the listeners that the broker can run without.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use posthouse_sockets::Address;

use crate::config::Loaded;

/// Listeners that the broker can do without when their default ports are in use.
pub(crate) struct Optional {
    /// The section of the settings.
    pub(crate) section: &'static str,
    /// Its key there.
    pub(crate) key: &'static str,
    /// The flag that sets it.
    pub(crate) flag: &'static str,
    /// The feature that is off without the listeners, for the log.
    pub(crate) purpose: &'static str,
}

impl Optional {
    /// Skips the listener if its default port is in use, possibly by another broker on this machine.
    pub(crate) fn unless_in_use<T>(
        &self,
        loaded: &Loaded,
        address: &Address,
        taken: io::Result<T>,
    ) -> Result<Option<T>, String> {
        let Self { section, key, flag, purpose } = self;
        match taken {
            Ok(taken) => Ok(Some(taken)),
            Err(problem) if problem.kind() == ErrorKind::AddrInUse && !loaded.is_set(section, key) => {
                tracing::warn!(%address, "{purpose} is off: its port is in use; choose another one with {flag}");
                Ok(None)
            }
            Err(problem) => Err(cannot_listen(address, flag, &problem)),
        }
    }
}

/// Explains why an address cannot be listened on and how to fix it; `flag` selects another address.
pub(crate) fn cannot_listen(address: &Address, flag: &str, problem: &io::Error) -> String {
    let cure = match (problem.kind(), address) {
        (ErrorKind::AddrInUse, Address::Tcp(address)) => {
            let other = SocketAddr::new(address.ip(), address.port().checked_add(1).unwrap_or(5672));
            format!("; stop the program that uses it, or choose another port: {flag} {other}")
        }
        (ErrorKind::AddrInUse, Address::Unix(_)) => format!("; stop it, or choose another path with {flag}"),
        (ErrorKind::AddrNotAvailable, _) => "; this machine has no such address".to_owned(),
        (ErrorKind::PermissionDenied, Address::Tcp(_)) => {
            "; ports below 1024 need CAP_NET_BIND_SERVICE".to_owned()
        }
        _ => String::new(),
    };
    format!("cannot listen on {address}: {problem}{cure}")
}
