//! How texts name queues, exchanges and permissions, and how they print what a client sent.

use std::fmt;

/// Permissions of users on a resource.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Permission {
    /// Declare and delete.
    Configure,
    /// Publish, and bind to a queue or destination.
    Write,
    /// Consume, and bind from a source.
    Read,
}

/// A queue or exchange as error texts name it: `queue 'x' in vhost '/'`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Resource<'a> {
    /// Its kind.
    pub kind: ResourceKind,
    /// Its virtual host.
    pub vhost: &'a str,
    /// Its name; empty for the default exchange.
    pub name: &'a str,
}

/// A [`Resource`] that an error keeps: kind, virtual host and name. Boxed, so that results stay small.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct OwnedResource(Box<(ResourceKind, String, String)>);

/// The kind of a [`Resource`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ResourceKind {
    /// A queue.
    Queue,
    /// An exchange.
    Exchange,
}

impl Permission {
    /// Returns the word texts and commands use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Configure => "configure",
            Self::Write => "write",
            Self::Read => "read",
        }
    }
}

impl<'a> Resource<'a> {
    /// A queue.
    pub fn queue(vhost: &'a str, name: &'a str) -> Self {
        Self { kind: ResourceKind::Queue, vhost, name }
    }

    /// An exchange.
    pub fn exchange(vhost: &'a str, name: &'a str) -> Self {
        Self { kind: ResourceKind::Exchange, vhost, name }
    }
}

impl OwnedResource {
    /// Returns the resource.
    pub fn get(&self) -> Resource<'_> {
        let (kind, vhost, name) = &*self.0;
        Resource { kind: *kind, vhost, name }
    }

    /// The same, with the name that permissions have for the default exchange.
    pub(super) fn with_default_named(&self) -> Resource<'_> {
        let resource = self.get();
        if resource.name.is_empty() { Resource { name: "amq.default", ..resource } } else { resource }
    }
}

impl From<Resource<'_>> for OwnedResource {
    fn from(resource: Resource<'_>) -> Self {
        Self(Box::new((resource.kind, resource.vhost.to_owned(), resource.name.to_owned())))
    }
}

impl fmt::Display for ResourceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Queue => "queue",
            Self::Exchange => "exchange",
        })
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} '{}' in vhost '{}'", self.kind, self.name, self.vhost)
    }
}

impl fmt::Display for OwnedResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

/// Bytes as Erlang prints a binary: `<<"text">>` when all are printable, else `<<1,2,3>>`.
pub(crate) struct ErlangBinary<'a>(pub(crate) &'a [u8]);

impl fmt::Display for ErlangBinary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A reply text holds 255 bytes, so more of the value could never be seen.
        let bytes = &self.0[..self.0.len().min(255)];
        if !bytes.is_empty() && bytes.iter().all(|b| matches!(b, 0x20..=0x7e)) {
            f.write_str("<<\"")?;
            for &byte in bytes {
                if matches!(byte, b'"' | b'\\') {
                    f.write_str("\\")?;
                }
                write!(f, "{}", char::from(byte))?;
            }
            return f.write_str("\">>");
        }
        f.write_str("<<")?;
        for (i, byte) in bytes.iter().enumerate() {
            write!(f, "{}{byte}", if i == 0 { "" } else { "," })?;
        }
        f.write_str(">>")
    }
}
