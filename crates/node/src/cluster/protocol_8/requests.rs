//! Version 8 has some commands in frames of the kind `DESCRIBE`, with the same names, arguments and outputs.
//!
//! ```text
//! request  NAME | {NAME: arguments}
//! answer   the output; a request that fails is not answered
//! ```

use std::time::Duration;

use bytes::Bytes;
use posthouse_cluster::link::{Frame, kind};
use serde_json::Value;

use crate::cluster::requests::format::{CallError, Output, Request};

/// The longest that such a node waits for an answer. It cannot be told to come back.
pub(crate) const PATIENCE: Duration = Duration::from_secs(6);

const NAMES: [&str; 13] = [
    "node",
    "replicas",
    "rebalance",
    "lead",
    "queues",
    "shown_queues",
    "purge",
    "delete",
    "forget_offset",
    "counts",
    "converted",
    "mqtt_sessions",
    "take_mqtt_clients",
];

/// Returns the frame for a request, if version 8 has a form of its own for it.
pub(crate) fn encode(Request { name, arguments, .. }: &Request) -> Option<Frame> {
    let body = match arguments.json() {
        _ if !NAMES.contains(&name.as_str()) => return None,
        "null" => format!(r#""{name}""#),
        arguments => format!(r#"{{"{name}":{arguments}}}"#),
    };
    Some(Frame { kind: kind::DESCRIBE, body: body.into(), ..Frame::default() })
}

pub(crate) fn decode(body: &[u8]) -> Option<Request> {
    let (name, arguments) = match serde_json::from_slice(body).ok()? {
        Value::String(name) => (name, Value::Null),
        Value::Object(request) => request.into_iter().next()?,
        _ => return None,
    };
    Request::new(&name, &arguments).ok().filter(|_| NAMES.contains(&name.as_str()))
}

pub(crate) fn write_answer(result: Result<Output, CallError>) -> Option<Bytes> {
    Some(result.ok()?.json().to_owned().into())
}

pub(crate) fn read_answer(answer: &[u8]) -> Result<Output, CallError> {
    Ok(serde_json::from_slice(answer)?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn requests_keep_the_bytes_of_version_8() {
        for (name, body) in [("node", r#""node""#), ("lead", r#"{"lead":{"group":2,"node":"b"}}"#)] {
            let request = decode(body.as_bytes()).unwrap();
            assert_eq!(request.name, name);
            assert_eq!(encode(&request).unwrap().body, body);
        }
        assert!(encode(&Request::new("browse", &()).unwrap()).is_none());
        assert!(decode(br#""browse""#).is_none());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_no_request(bytes: Vec<u8>) {
            prop_assert!(decode(&bytes).is_none());
        }
    }
}
