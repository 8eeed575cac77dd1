//! The two ends of a link.

use super::states::Outcome;
use super::{Symbol, Symbols, Text, Unused};
use crate::types::Pairs;

composites! {
    /// Where the messages of a link come from.
    Source<'a> = 0x28 "amqp:source:list" {
        address: Option<Text<'a>>,
        durable: Option<u32>,
        expiry_policy: Option<Symbol<'a>>,
        timeout: Unused,
        dynamic: bool,
        dynamic_node_properties: Pairs<'a>,
        distribution_mode: Option<Symbol<'a>>,
        filter: Pairs<'a>,
        default_outcome: Option<Outcome<'a>>,
        outcomes: Symbols<'a>,
        capabilities: Symbols<'a>,
    }

    /// Where the messages of a link go.
    Target<'a> = 0x29 "amqp:target:list" {
        address: Option<Text<'a>>,
        durable: Option<u32>,
        expiry_policy: Option<Symbol<'a>>,
        timeout: Unused,
        dynamic: bool,
        dynamic_node_properties: Pairs<'a>,
        capabilities: Symbols<'a>,
    }

    /// The target of messages that control transactions.
    Coordinator<'a> = 0x30 "amqp:coordinator:list" { capabilities: Symbols<'a> }
}

choice! {
    /// The receiving end of a link.
    Terminus = "a target or a coordinator" { Target(Target<'a>), Coordinator(Coordinator<'a>) }
}

impl Source<'_> {
    /// Whether it is to outlast its link and a restart, as a durable subscription does.
    pub fn is_lasting(&self) -> bool {
        self.durable.is_some_and(|durability| durability > 0) && self.expiry_policy == Some(Symbol("never"))
    }

    /// Whether messages are to stay where they are.
    pub fn is_copying(&self) -> bool {
        self.distribution_mode == Some(Symbol("copy"))
    }
}
