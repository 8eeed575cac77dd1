//! Publishing by AMQP 0-9-1.

use anyhow::Result;
use posthouse_amqp::frame::{FrameKind, next_frame};
use posthouse_amqp::method::Method;

use crate::amqp::declarations::settle;
use crate::publishing::Publishes;
use crate::window::Window;
use posthouse_client::amqp_client::{Client, refuse_close};
use posthouse_client::socket::Socket;

/// A publishing connection, in confirm mode if it has a window.
pub(crate) struct Producer<'a> {
    client: Client,
    /// An existing queue, if there is one: declaring it passively at the end shows that the broker has processed
    /// everything.
    any_queue: Option<&'a str>,
}

impl<'a> Producer<'a> {
    /// Creates a publisher on this connection.
    pub(crate) fn new(client: Client, any_queue: Option<&'a str>) -> Self {
        Self { client, any_queue }
    }

    /// Waits for the reply to a method sent after all messages. Used when confirms are off.
    fn sync_with_broker(&mut self) -> Result<()> {
        let Some(queue) = self.any_queue else {
            let any = Method::BasicQos { prefetch_size: 0, prefetch_count: 0, global: false };
            return self.client.call(&any, |m| matches!(m, Method::BasicQosOk {}).then_some(()));
        };
        settle(&mut self.client, queue).map(drop)
    }
}

impl Publishes for Producer<'_> {
    fn socket(&self) -> &Socket {
        &self.client.stream
    }

    fn read(&mut self) -> Result<bool> {
        self.client.input.fill(&self.client.stream)
    }

    fn take_answers(&mut self, mut window: Option<&mut Window>, nanos: u64, _: &mut Vec<u8>) -> Result<()> {
        let (data, mut done) = (self.client.input.data(), 0);
        while let Some((frame, used)) = next_frame(&data[done..], self.client.max_payload)? {
            done += used;
            if frame.kind != FrameKind::Method {
                continue;
            }
            let method = Method::decode(frame.payload)?;
            match (&method, &mut window) {
                (Method::BasicAck { delivery_tag, multiple }, Some(window)) => {
                    window.answer(*delivery_tag, *multiple, false, nanos)?;
                }
                (Method::BasicNack { delivery_tag, multiple, .. }, Some(window)) => {
                    window.answer(*delivery_tag, *multiple, true, nanos)?;
                }
                _ => refuse_close(&method)?,
            }
        }
        self.client.input.consume(done);
        Ok(())
    }

    fn why_closed(&mut self, error: std::io::Error) -> anyhow::Error {
        // Wait for the close method that the broker may have sent before it closed the socket.
        match self.client.stream.tcp().set_nonblocking(false) {
            Ok(()) => self.client.why_closed(error),
            Err(other) => other.into(),
        }
    }

    fn close(mut self, all_confirmed: bool) -> Result<()> {
        if !all_confirmed {
            self.sync_with_broker()?;
        }
        self.client.close();
        Ok(())
    }
}
