//! The event loop. A turn reads once from each socket that is ready, and commits all of that together.

use std::io::Read;
use std::net::TcpListener;

use anyhow::{Result, bail};
use posthouse_amqp::frame::{FrameKind, next_frame};
use posthouse_amqp::messages::publish::is_publish;
use posthouse_amqp::method::Method;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::retry_on_intr;

use crate::connection::{Connection, FRAME_MAX};
use crate::log::Log;
use crate::queue::Queue;
use crate::shape::Shape;

const EVENTS_MAX: usize = 256;
/// Room for a window of 1,000 messages of 1 KiB, so that one sync can cover it.
const READ_BYTES: usize = 2 << 20;
/// Without a sync to share, reads are best when they stay in the processor's cache.
const TRANSIENT_READ_BYTES: usize = 256 << 10;
const PAYLOAD_MAX: usize = FRAME_MAX as usize;

/// Keys of events. Those of connections are their numbers, and those of replicas count from `FIRST_REPLICA`.
const LISTENER: u64 = u64::MAX;
const FIRST_REPLICA: u64 = 1 << 32;

/// Serves until the log or a follower fails, or a client sends what the floor does not support.
pub(crate) fn serve(listener: &TcpListener, log: Log) -> Result<()> {
    let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    epoll::add(&poll, listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    for (key, report) in (FIRST_REPLICA..).zip(log.reports()) {
        epoll::add(&poll, report, EventData::new_u64(key), EventFlags::IN)?;
    }
    let mut server = Server { log, connections: Vec::new(), queues: Vec::new() };
    let (mut events, mut input) = (Vec::with_capacity(EVENTS_MAX), vec![0; READ_BYTES]);
    loop {
        retry_on_intr(|| epoll::wait(&poll, spare_capacity(&mut events), None))?;
        for event in events.drain(..) {
            match event.data.u64() {
                LISTENER => {
                    let number = server.connections.len();
                    // Whoever only looks whether the port is open sends no header.
                    if let Ok(connection) = Connection::accept(listener.accept()?.0, number) {
                        epoll::add(
                            &poll,
                            &connection.stream,
                            EventData::new_u64(number as u64),
                            EventFlags::IN,
                        )?;
                        server.connections.push(Some(connection));
                    }
                }
                key @ FIRST_REPLICA.. => server.log.read_report((key - FIRST_REPLICA) as usize)?,
                number => server.read(number as usize, &mut input)?,
            }
        }
        server.commit()?;
    }
}

struct Server {
    log: Log,
    /// By number; none for one that is closed, or being read.
    connections: Vec<Option<Connection>>,
    queues: Vec<Queue>,
}

impl Server {
    /// Reads once from a connection, and carries out all that is complete.
    fn read(&mut self, number: usize, input: &mut [u8]) -> Result<()> {
        let Some(mut connection) = self.connections[number].take() else { return Ok(()) };
        let (kept, room) =
            (connection.partial.len(), if connection.confirms { READ_BYTES } else { TRANSIENT_READ_BYTES });
        input[..kept].copy_from_slice(&connection.partial);
        let Ok(read @ 1..) = connection.stream.read(&mut input[kept..room]) else {
            connection.cancel(&mut self.queues);
            while self.connections.pop_if(|last| last.is_none()).is_some() {}
            return Ok(());
        };
        let mut rest = &input[..kept + read];
        while let Some(after) = self.command(&mut connection, rest)? {
            rest = after;
        }
        rest.clone_into(&mut connection.partial);
        self.connections[number] = Some(connection);
        Ok(())
    }

    /// Carries out the first command of `bytes` if it is complete, and returns what follows it. Of a publish with a new
    /// shape it only learns the shape, and returns `bytes`.
    fn command<'a>(&mut self, from: &mut Connection, bytes: &'a [u8]) -> Result<Option<&'a [u8]>> {
        if let Some(shape) = &from.shape
            && let Some((publish, rest)) = shape.split(bytes)
        {
            let (queue, content) = (shape.queue, &publish[shape.content_at..]);
            let mut position = 0;
            if from.confirms {
                position = self.log.append(publish);
                from.confirm_at(position);
            }
            self.enqueue(queue, content, if self.log.is_replicated() { position } else { 0 });
            return Ok(Some(rest));
        }
        let Some((frame, used)) = next_frame(bytes, PAYLOAD_MAX)? else { return Ok(None) };
        match frame.kind {
            FrameKind::Method if is_publish(frame.payload) => {
                from.shape = Shape::parse(bytes, &frame, &mut self.queues)?;
                return Ok(from.shape.is_some().then_some(bytes));
            }
            FrameKind::Method => {
                let method = Method::decode(frame.payload)?;
                if matches!(method, Method::BasicAck { .. }) {
                    self.log.append_lazily(&bytes[..used]);
                }
                from.answer(frame.channel, &method, &mut self.queues)?;
            }
            FrameKind::Heartbeat => {}
            kind => bail!("expected a method, got a frame of kind {kind:?}"),
        }
        Ok(Some(&bytes[used..]))
    }

    /// Gives a message straight to a consumer if nothing stands in the way, which saves a copy.
    fn enqueue(&mut self, queue: usize, content: &[u8], deliverable_at: u64) {
        let queue = &mut self.queues[queue];
        if deliverable_at == 0 && queue.is_empty() {
            for number in &queue.consumers {
                if let Some(consumer) = self.connections[*number].as_mut().filter(|one| one.has_credit()) {
                    return consumer.deliver(content);
                }
            }
        }
        queue.push(content, deliverable_at);
    }

    /// Ends a turn. Followers and consumers get their bytes first, so that they work during the sync.
    fn commit(&mut self) -> Result<()> {
        self.log.replicate()?;
        if self.log.sync_would_block() {
            self.respond();
        }
        self.log.sync()?;
        self.respond();
        Ok(())
    }

    /// Writes the confirms and deliveries that are due.
    fn respond(&mut self) {
        let committed = self.log.committed();
        for queue in &mut self.queues {
            for at in 0..queue.consumers.len() {
                let Some(consumer) = &mut self.connections[queue.consumers[at]] else { continue };
                while consumer.has_credit()
                    && let Some(content) = queue.pop(committed)
                {
                    consumer.deliver(content);
                }
            }
        }
        for connection in self.connections.iter_mut().flatten() {
            connection.confirm(committed);
            connection.flush();
        }
    }
}
