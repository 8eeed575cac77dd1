//! Tells a link that sending a message again is of no use, which `basic.nack` has no room for.
//!
//! The notice precedes the `basic.nack`. It is a `basic.return` with the code 406 and the reason. Its routing key is
//! the number of the publish in decimal digits, and it has neither properties nor a body.

use super::content::write_header;
use crate::method::{Method, write_method};

const CODE: u16 = 406;

/// The content header of a message with nothing in it.
const EMPTY: [u8; 14] = [0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// The notice.
#[derive(Clone, Copy, Debug)]
pub struct Invalid<'a> {
    /// The number by which the message would be confirmed.
    pub publish: u64,
    /// Why it is refused. It is cut to 255 bytes.
    pub reason: &'a str,
}

impl<'a> Invalid<'a> {
    /// Appends its frames.
    pub fn write(self, out: &mut Vec<u8>, channel: u16) {
        let (reply_text, routing_key) =
            (&self.reason[..self.reason.floor_char_boundary(255)], &*self.publish.to_string());
        write_method(
            out,
            channel,
            &Method::BasicReturn { reply_code: CODE, reply_text, exchange: "", routing_key },
        );
        write_header(out, channel, &EMPTY);
    }

    /// Reads the payload of a method, if it is such a notice.
    pub fn parse(payload: &'a [u8]) -> Option<Self> {
        match Method::decode(payload).ok()? {
            Method::BasicReturn { reply_code: CODE, reply_text, routing_key, .. } => {
                Some(Self { publish: routing_key.parse().ok()?, reason: reply_text })
            }
            _ => None,
        }
    }
}
