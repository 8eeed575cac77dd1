//! Files of Unix sockets.

use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;

use socket2::{Domain, SockAddr, Socket, Type};

/// Makes a socket with a file of this mode. Clients are refused until it listens. A file that a killed process left
/// there is replaced.
///
/// # Errors
/// The path is longer than the system allows (about 107 bytes), its directory is missing, something else than a socket
/// is there, or another process listens on it.
pub fn bind(path: &Path, mode: u32) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    let address = SockAddr::unix(path)?;
    match std::fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => {
            if is_used(&address)? {
                return Err(io::Error::new(ErrorKind::AddrInUse, "another broker listens there"));
            }
            std::fs::remove_file(path)?;
        }
        Ok(_) => return Err(io::Error::other("expected a socket or nothing there, got something else")),
        Err(problem) if problem.kind() == ErrorKind::NotFound => {}
        Err(problem) => return Err(problem),
    }
    socket.bind(&address)?;
    // No client can connect before the socket listens, so there is no race with setting the mode.
    std::fs::set_permissions(path, Permissions::from_mode(mode))?;
    Ok(socket)
}

/// Whether a process listens on the socket, even if it is not accepting now.
fn is_used(address: &SockAddr) -> io::Result<bool> {
    let client = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    client.set_nonblocking(true)?;
    match client.connect(address) {
        Err(problem) if problem.kind() == ErrorKind::ConnectionRefused => Ok(false),
        Err(problem) if problem.kind() == ErrorKind::PermissionDenied => Err(problem),
        _ => Ok(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_socket_is_replaced_and_a_used_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let first = bind(&path, 0o600).unwrap();
        first.listen(1).unwrap();
        let refusal = bind(&path, 0o600).unwrap_err();
        assert_eq!(
            (refusal.kind(), refusal.to_string().as_str()),
            (ErrorKind::AddrInUse, "another broker listens there")
        );
        drop(first);
        let second = bind(&path, 0o620).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o620);
        drop(second);
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "text").unwrap();
        assert!(bind(&path, 0o600).unwrap_err().to_string().starts_with("expected a socket"));
        assert_eq!(std::fs::read(&path).unwrap(), b"text");
    }
}
