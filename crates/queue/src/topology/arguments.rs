//! The arguments of bindings as they are stored and compared.

use std::sync::Arc;

use posthouse_model::field::FieldTable;
use posthouse_model::support::recent::Recent;

/// Arguments that bindings have in common.
static RECENT: Recent<[u8]> = Recent::new();

/// Arguments in the order in which bindings keep them, so that the order a client chose makes no difference.
pub fn sorted_arguments(mut arguments: FieldTable) -> FieldTable {
    arguments.0.sort_by(|(a, _), (b, _)| a.cmp(b));
    arguments
}

/// A set of arguments, for comparing: bytes, because a float that is no number would differ from itself.
pub(super) fn argument_bytes(arguments: &FieldTable) -> Box<[u8]> {
    let mut bytes = Vec::new();
    if !arguments.is_empty() {
        arguments.encode(&mut bytes);
    }
    bytes.into()
}

/// The arguments of a binding as it keeps them: in memory once for many bindings, and nothing if there are none.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct EncodedArguments(Option<Arc<[u8]>>);

impl EncodedArguments {
    /// Encodes arguments.
    pub(super) fn new(arguments: &FieldTable) -> Self {
        Self((!arguments.is_empty()).then(|| argument_bytes(arguments).into()))
    }

    /// Returns them as a binding is to keep them.
    pub(super) fn shared(self) -> Self {
        Self(self.0.map(|bytes| RECENT.share(bytes)))
    }

    /// Returns their size.
    pub(super) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |bytes| bytes.len())
    }

    /// Reads them.
    pub(super) fn read(&self) -> FieldTable {
        // Written by `FieldTable::encode`, so it can be read.
        let read = self.0.as_ref().and_then(|bytes| FieldTable::decode(bytes).ok());
        read.map(|(arguments, _)| arguments).unwrap_or_default()
    }
}
