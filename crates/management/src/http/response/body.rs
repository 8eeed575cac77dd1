//! Response bodies. A list is written row by row as the client reads it, so a long list needs no memory and a slow
//! client holds no thread.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use serde_json::Value;

use crate::http::response::live::Live;
use crate::http::response::steps::Steps;

/// The rows of a list.
pub(crate) type Rows = Box<dyn Iterator<Item = Value> + Send>;

/// The parts of a text. None is empty.
pub(crate) type Parts = Box<dyn Iterator<Item = String> + Send>;

/// Bytes of rows written at a time, plus the last row. Small enough not to stall a thread that serves connections.
const CHUNK_BYTES: usize = 32 << 10;

/// The body of a response.
pub(crate) enum ResponseBody {
    /// A document, or nothing.
    Whole(Bytes),
    /// The remaining rows of a JSON list, and the character before the next one.
    List(Rows, u8),
    /// Text that is generated on a blocking thread.
    Steps(Box<Steps>),
    /// Events as they occur.
    Live(Box<Live>),
}

impl ResponseBody {
    /// Creates the body of a JSON list.
    pub(crate) fn list(rows: Rows) -> Self {
        Self::List(rows, b'[')
    }

    /// Returns the next part; empty at the end.
    fn next_part(&mut self) -> Bytes {
        let (rows, before) = match self {
            Self::Whole(bytes) => return std::mem::take(bytes),
            // These bodies yield parts only asynchronously.
            Self::Steps(_) | Self::Live(_) => return Bytes::new(),
            Self::List(rows, before) => (rows, before),
        };
        let mut part = Vec::with_capacity(CHUNK_BYTES);
        while part.len() < CHUNK_BYTES {
            let Some(row) = rows.next() else {
                part.extend_from_slice(if *before == b'[' { b"[]" } else { b"]" });
                *self = Self::Whole(Bytes::new());
                break;
            };
            part.push(std::mem::replace(before, b','));
            part.extend_from_slice(row.to_string().as_bytes());
        }
        part.into()
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let part = match &mut *self {
            Self::Live(live) => ready!(live.poll_part(context)),
            Self::Steps(steps) => match ready!(steps.poll_part(context)) {
                Ok(part) => part,
                Err(problem) => return Poll::Ready(Some(Err(problem))),
            },
            _ => self.next_part(),
        };
        Poll::Ready((!part.is_empty()).then(|| Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::List(..) | Self::Steps(_) | Self::Live(_) => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn written(rows: Vec<Value>) -> (Value, usize) {
        let mut body = ResponseBody::list(Box::new(rows.into_iter()));
        let (mut text, mut parts) = (Vec::new(), 0);
        while !body.is_end_stream() {
            text.extend_from_slice(&body.next_part());
            parts += 1;
        }
        (serde_json::from_slice(&text).unwrap(), parts)
    }

    #[test]
    fn list_comes_in_parts() {
        assert_eq!(written(Vec::new()), (json!([]), 1));
        assert_eq!(written(vec![json!({"a": 1}), json!(null)]), (json!([{"a": 1}, null]), 1));
        let long = vec![json!("x".repeat(10_000)); 10];
        assert_eq!(written(long.clone()), (Value::Array(long), 3));
    }
}
