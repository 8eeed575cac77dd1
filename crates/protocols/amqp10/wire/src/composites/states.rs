//! The states of deliveries, errors, and the messages that control transactions.

use super::{Binary, Symbol, Text};
use crate::types::Pairs;

composites! {
    /// Why something has failed.
    Error<'a> = 0x1d "amqp:error:list" { condition: Symbol<'a>, description: Option<Text<'a>>, info: Pairs<'a> }

    /// A part of the message has arrived.
    Received = 0x23 "amqp:received:list" {}

    /// The message was taken over.
    Accepted = 0x24 "amqp:accepted:list" {}

    /// The message is invalid.
    Rejected<'a> = 0x25 "amqp:rejected:list" { error: Option<Error<'a>> }

    /// Nothing was done with the message.
    Released = 0x26 "amqp:released:list" {}

    /// The message is given back, and changed.
    Modified<'a> = 0x27 "amqp:modified:list" {
        delivery_failed: bool,
        undeliverable_here: bool,
        message_annotations: Pairs<'a>,
    }

    /// Begins a transaction.
    Declare<'a> = 0x31 "amqp:declare:list" { global_id: Option<Binary<'a>> }

    /// Commits a transaction, or with `fail` rolls it back.
    Discharge<'a> = 0x32 "amqp:discharge:list" { txn_id: Binary<'a>, fail: bool }

    /// The answer to a [`Declare`].
    Declared<'a> = 0x33 "amqp:declared:list" { txn_id: Binary<'a> }

    /// The delivery is a part of a transaction, and has this outcome when that is committed.
    Transactional<'a> = 0x34 "amqp:transactional-state:list" { txn_id: Binary<'a>, outcome: Option<Outcome<'a>> }
}

choice! {
    /// How a delivery ends.
    Outcome = "an outcome" { Accepted(Accepted), Released(Released), Rejected(Rejected<'a>), Modified(Modified<'a>) }
}

choice! {
    /// The state of a delivery.
    State = "a delivery state" {
        Accepted(Accepted),
        Released(Released),
        Rejected(Rejected<'a>),
        Modified(Modified<'a>),
        Transactional(Transactional<'a>),
        Declared(Declared<'a>),
        Received(Received),
    }
}

choice! {
    /// The body of a message to a coordinator.
    Control = "a declare or a discharge" { Declare(Declare<'a>), Discharge(Discharge<'a>) }
}

impl<'a> State<'a> {
    /// Its outcome, also within a transaction.
    #[inline]
    pub fn outcome(&self) -> Option<Outcome<'a>> {
        match self {
            Self::Accepted(_) => Some(Outcome::Accepted(Accepted {})),
            Self::Released(_) => Some(Outcome::Released(Released {})),
            Self::Rejected(rejected) => Some(Outcome::Rejected(rejected.clone())),
            Self::Modified(modified) => Some(Outcome::Modified(modified.clone())),
            Self::Transactional(state) => state.outcome.clone(),
            Self::Declared(_) | Self::Received(_) => None,
        }
    }
}
