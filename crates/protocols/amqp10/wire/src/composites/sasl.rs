//! The bodies of frames during the login (part 5 of the specification).

use super::{Binary, Symbol, Symbols};

/// The code of a login that has succeeded.
pub const OK: u8 = 0;

/// The code of a login whose credentials are refused.
pub const REFUSED: u8 = 1;

/// The code of a login that may succeed later.
pub const UNAVAILABLE: u8 = 4;

composites! {
    /// The server's offer.
    Mechanisms<'a> = 0x40 "amqp:sasl-mechanisms:list" { mechanisms: Symbols<'a> }

    /// The client's choice.
    Init<'a> = 0x41 "amqp:sasl-init:list" { mechanism: Symbol<'a>, response: Option<Binary<'a>> }

    /// Asks for a response.
    Challenge<'a> = 0x42 "amqp:sasl-challenge:list" { challenge: Binary<'a> }

    /// Answers a challenge.
    Response<'a> = 0x43 "amqp:sasl-response:list" { response: Binary<'a> }

    /// Ends the login.
    Outcome = 0x44 "amqp:sasl-outcome:list" { code: u8 }
}
