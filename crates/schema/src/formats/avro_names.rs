//! The rules for Avro's names. Older registries hold names that the specification forbids, so the library is told to
//! accept all names, and the compiled schema is checked here.

use std::sync::Once;

use apache_avro::{AvroResult, validator};

use super::avro::{Avro, Type};
use crate::definition::Mistake;

struct AnyName;

impl validator::SchemaNameValidator for AnyName {
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl validator::SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// Must precede the library's first use, which would fix its own rules for the whole process.
pub(super) fn switch_off_library_checks() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        _ = validator::set_schema_name_validator(Box::new(AnyName));
        _ = validator::set_schema_namespace_validator(Box::new(AnyName));
        _ = validator::set_enum_symbol_name_validator(Box::new(AnyName));
        _ = validator::set_record_field_name_validator(Box::new(AnyName));
    });
}

impl Avro {
    /// Refuses the names that the specification forbids.
    pub(super) fn check_standard_names(&self) -> Result<(), Mistake> {
        self.check_names(usize::MAX, "of ASCII letters, digits and _ that begins with no digit", |name| {
            name.starts_with(|it: char| !it.is_ascii_digit())
                && name.chars().all(|it| it == '_' || it.is_ascii_alphanumeric())
        })
    }

    /// Allows any namespace, and all other names that JSON can hold without escapes.
    pub(super) fn check_tolerated_names(&self) -> Result<(), Mistake> {
        self.check_names(1, "without quotes, backslashes and control characters", |name| {
            !name.is_empty() && !name.contains(|it: char| it.is_control() || matches!(it, '"' | '\\'))
        })
    }

    /// Checks fields, symbols, and the last `parts` of each full name.
    fn check_names(&self, parts: usize, rule: &str, is_allowed: fn(&str) -> bool) -> Result<(), Mistake> {
        let check = |name: &str| match is_allowed(name) {
            true => Ok(()),
            false => Err(Mistake::new(None, format!("expected a name {rule}, got '{name}'"))),
        };
        self.types.iter().try_for_each(|of| {
            let named = match of {
                Type::Record(named, fields) => {
                    fields.iter().try_for_each(|it| check(&it.named.name)).and(Ok(named))?
                }
                Type::Enum { named, symbols, .. } => {
                    symbols.iter().try_for_each(|it| check(it)).and(Ok(named))?
                }
                Type::Fixed(named, _) => named,
                _ => return Ok(()),
            };
            named.name.rsplit('.').take(parts).try_for_each(check)
        })
    }
}
