//! Tells a virtual host or an exchange from earlier and later ones of its name.
//!
//! The id is the field `declaration` in the records of virtual hosts, exchanges and deduplication windows. It needs no
//! new version of those: a node of an earlier release stores and passes on the records without reading the field.

use posthouse_storage::meta::MetaOp;
use serde::{Deserialize, Serialize};

use crate::random::Random;

/// The id of one declaration. The default is that of everything that an earlier release has declared.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct DeclarationId(pub u64);

impl DeclarationId {
    /// Draws an id at random. A counter could repeat itself after a crash, because a proposal does not wait for the
    /// disk of its node.
    pub fn draw() -> Self {
        Self(Random::seeded().next_number().max(1))
    }

    /// Returns the id in the value of a record, if that has one.
    pub fn read(value: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Field {
            declaration: Option<DeclarationId>,
        }
        serde_json::from_slice::<Field>(value).ok()?.declaration
    }

    /// Returns the id of a stored virtual host or exchange.
    pub fn of(value: &[u8]) -> Self {
        Self::read(value).unwrap_or_default()
    }

    /// Adds the id to a record that has none.
    pub fn stamp(self, mut record: MetaOp) -> MetaOp {
        if let MetaOp::Put { value, .. } = &mut record
            && value.pop_if(|last| *last == b'}').is_some()
        {
            value.extend(format!(r#","declaration":{}}}"#, self.0).bytes());
        }
        record
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::ids::QueueId;

    use super::*;
    use crate::definitions::records;

    #[test]
    fn id_is_one_more_field_of_a_record() {
        let record = DeclarationId(u64::MAX).stamp(records::put_window("/", "once", QueueId(8)));
        let MetaOp::Put { key, value, .. } = record else { panic!("{record:?}") };
        assert_eq!(value, br#"{"v":1,"id":8,"declaration":18446744073709551615}"#);
        assert_eq!(DeclarationId::of(&value), DeclarationId(u64::MAX));
        assert_eq!(records::read_window(&key, &value).unwrap().unwrap().2, QueueId(8));
        assert_eq!(DeclarationId::read(br#"{"v":1,"id":8}"#), None);
    }
}
