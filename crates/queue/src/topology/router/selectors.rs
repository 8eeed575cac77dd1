//! Bindings with selectors.
//!
//! The JMS topic exchange does not look at keys: topics were already matched by the topic exchange that it is bound to.
//! In a topic exchange, the binding of a subscription has both a key and a selector.

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use posthouse_model::args::selection;
use posthouse_model::errors::BrokerError;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::props::HeaderView;
use posthouse_model::name::Name;
use posthouse_model::text::long_keys;
use posthouse_model::text::selector::{InvalidSelector, Selector, Steps};

use crate::dense_map::DenseMap;
use crate::topology::Destination;
use crate::topology::arguments::argument_bytes;
use crate::topology::trie::Trie;

/// The binding argument with a selector as RabbitMQ's JMS client compiles it.
const COMPILED: &str = "rjms_erlang_selector";
/// The binding argument with a selector as JMS defines it.
const TEXT: &str = "rjms_selector";

/// The bindings of a JMS topic exchange. Every message is compared with every one of them.
#[derive(Debug, Default)]
pub(in crate::topology) struct SelectorTable {
    bindings: HashMap<Destination, Selectors, RandomState>,
}

/// One destination's bindings, by key and arguments.
type Selectors = DenseMap<(Name, Box<[u8]>), Selector>;

/// Reads one way to write a selector.
type Reader = fn(&str) -> Result<Selector, InvalidSelector>;

/// Reads binding arguments, which must have one valid selector.
pub(in crate::topology) fn parse(arguments: &FieldTable) -> Result<Selector, BrokerError> {
    let (name, value, read): (_, _, Reader) = match (arguments.get(COMPILED), arguments.get(TEXT)) {
        (Some(value), None) => (COMPILED, value, Selector::parse_term),
        (None, Some(value)) => (TEXT, value, Selector::parse),
        (None, None) => {
            return Err(BrokerError::InvalidSelector(format!(
                "expected the argument {COMPILED} or {TEXT}, got none"
            )));
        }
        (Some(_), Some(_)) => {
            return Err(BrokerError::InvalidSelector(format!("expected {COMPILED} or {TEXT}, got both")));
        }
    };
    let FieldValue::LongStr(bytes) = value else {
        let problem = format!("expected {name} to be a longstr, got {}", value.type_name());
        return Err(BrokerError::InvalidSelector(problem));
    };
    let text = str::from_utf8(bytes)
        .map_err(|_| BrokerError::InvalidSelector(format!("expected {name} to be UTF-8, got other bytes")))?;
    read(text).map_err(|problem| BrokerError::InvalidSelector(format!("{name}: {problem}")))
}

impl SelectorTable {
    /// Adds a binding. Its arguments were validated.
    pub(in crate::topology) fn insert(
        &mut self,
        destination: Destination,
        key: &Name,
        arguments: &FieldTable,
    ) {
        if let Ok(selector) = parse(arguments) {
            let key = (key.clone(), argument_bytes(arguments));
            self.bindings.entry(destination).or_default().insert(key, selector);
        }
    }

    /// Removes a binding.
    pub(in crate::topology) fn remove(
        &mut self,
        destination: Destination,
        key: &Name,
        arguments: &FieldTable,
    ) {
        let Some(selectors) = self.bindings.get_mut(&destination) else { return };
        selectors.remove(&(key.clone(), argument_bytes(arguments)));
        if selectors.is_empty() {
            self.bindings.remove(&destination);
        }
    }

    /// The destinations whose selectors select a message, each once, in no particular order; as far as the steps last.
    pub(in crate::topology) fn matching(
        &self,
        header: Option<HeaderView<'_>>,
        steps: &Steps,
    ) -> impl Iterator<Item = Destination> {
        self.bindings
            .iter()
            .take_while(|_| steps.are_left())
            .filter(move |(_, selectors)| {
                header.is_some_and(|header| {
                    selectors.values().any(|selector| selector.matches_within(header, steps))
                })
            })
            .map(|(destination, _)| *destination)
    }
}

/// The bindings of a topic exchange that have a [selector](selection::OF_SUBSCRIPTION). They are kept apart, so that
/// the routes of all other keys can be cached.
#[derive(Debug, Default)]
pub(in crate::topology) struct Subscriptions {
    /// Leads to a number for each pair of a destination and a key.
    pub(in crate::topology) keys: Trie<u64>,
    numbers: HashMap<(Destination, Name), u64, RandomState>,
    bindings: HashMap<u64, (Destination, Selectors), RandomState>,
    last_number: u64,
}

impl Subscriptions {
    /// Adds a binding to a table that is made for the first one. Returns false if it has no selector.
    pub(super) fn insert(
        table: &mut Option<Box<Self>>,
        to: Destination,
        key: &Name,
        arguments: &FieldTable,
    ) -> bool {
        let Ok(Some(selector)) = selection::of_binding(arguments) else { return false };
        let table = table.get_or_insert_default();
        table.last_number += 1;
        let number = *table.numbers.entry((to, key.clone())).or_insert(table.last_number);
        table.keys.insert(long_keys::of_binding(key, arguments), number);
        let (_, selectors) = table.bindings.entry(number).or_insert_with(|| (to, Selectors::default()));
        selectors.insert((key.clone(), argument_bytes(arguments)), selector);
        true
    }

    /// Removes a binding if it is here. Returns how many with its destination and key are left.
    pub(super) fn remove(&mut self, to: Destination, key: &Name, arguments: &FieldTable) -> usize {
        let Some(&number) = self.numbers.get(&(to, key.clone())) else { return 0 };
        let Some((_, selectors)) = self.bindings.get_mut(&number) else { return 0 };
        selectors.remove(&(key.clone(), argument_bytes(arguments)));
        let left = selectors.len();
        if left == 0 {
            self.bindings.remove(&number);
            self.numbers.remove(&(to, key.clone()));
            self.keys.remove(long_keys::of_binding(key, arguments), number);
        }
        left
    }

    /// Returns the destination of a number in [`Self::keys`], unless its selectors exclude the message. The consumer
    /// compares again, so a doubt costs some room, but never a message.
    pub(in crate::topology) fn wanting(
        &self,
        number: u64,
        header: Option<HeaderView<'_>>,
        steps: &Steps,
    ) -> Option<Destination> {
        let (to, selectors) = self.bindings.get(&number)?;
        let is_excluded =
            header.is_some_and(|header| selectors.values().all(|it| it.excludes(header, steps)));
        (!is_excluded).then_some(*to)
    }
}

#[cfg(test)]
mod tests {
    use posthouse_model::ids::QueueId;
    use posthouse_model::message::props::Properties;

    use crate::topology::router::selectors::*;

    #[test]
    fn a_message_is_compared_until_its_steps_are_used_up() {
        let mut table = SelectorTable::default();
        // Each looks at 500 headers 200 times, and selects in the end.
        let selector = format!("{} none IS NULL", "none = 1 OR ".repeat(199));
        for queue in 0..10 {
            let arguments = FieldTable(vec![(TEXT.to_owned(), FieldValue::string(&selector))]);
            table.insert(Destination::Queue(QueueId(queue)), &Name::new("").unwrap(), &arguments);
        }
        let headers = (0..500).map(|number| (number.to_string(), FieldValue::Bool(true))).collect();
        let mut header = Vec::new();
        Properties { headers: Some(FieldTable(headers)), ..Properties::default() }.encode(0, &mut header);
        let header = HeaderView::parse(&header).unwrap();
        assert_eq!(table.matching(Some(header), &Steps::new(350_000)).count(), 3);
        assert_eq!(table.matching(Some(header), &Steps::default()).count(), 10);
    }
}
