//! The stored schemas that one schema may refer to while it is compiled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use posthouse_model::sync::Mutex;

use crate::definition::Definition;

/// Definitions by name. Its clones share the names that were asked for.
#[derive(Clone, Debug)]
pub(crate) struct Sources {
    #[cfg_attr(not(feature = "formats"), expect(dead_code, reason = "only validators follow references"))]
    all: Arc<BTreeMap<String, Arc<Definition>>>,
    asked: Arc<Mutex<BTreeSet<String>>>,
}

impl Sources {
    pub(crate) fn new(all: Arc<BTreeMap<String, Arc<Definition>>>) -> Self {
        Self { all, asked: Arc::default() }
    }

    /// The names whose change could change the result of compiling, whether such schemas exist or not.
    pub(crate) fn take_asked(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.asked.lock())
    }
}

#[cfg(feature = "formats")]
impl Sources {
    /// Names that one schema may ask for. It bounds the recursion of the compilers.
    const ASKED_MAX: usize = 300;

    /// Finds the schema that is named like a path or URL, like its last part, or like that without extensions.
    pub(crate) fn find(
        &self,
        reference: &str,
        format: crate::definition::Format,
    ) -> Result<Arc<Definition>, String> {
        let file = reference.rsplit('/').next().unwrap_or_default();
        let stem = file.split('.').next().unwrap_or_default();
        let mut asked = self.asked.lock();
        if asked.len() >= Self::ASKED_MAX {
            return Err(format!("expected references to at most {} other schemas", Self::ASKED_MAX / 3));
        }
        let found = [reference, file, stem].into_iter().find_map(|name| {
            asked.insert(name.to_owned());
            self.all.get(name).filter(|found| found.format == format).cloned()
        });
        found.ok_or_else(|| format!("'{reference}' is no stored schema, and files and URLs are never loaded"))
    }
}
