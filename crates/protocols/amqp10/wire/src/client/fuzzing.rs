//! The entry point of the fuzz target, and the clients that the tests begin with too.

use std::collections::BTreeSet;

use super::{Client, Event, Filter, Request, Role};
use crate::composites::Field;
use crate::composites::performatives::{Attach, Begin, Open};
use crate::composites::termini::{Source, Target, Terminus};
use crate::frame::{self, AMQP_HEADER, Kind, MIN_MAX_BYTES};

pub(super) const MESSAGE_MAX: usize = 1000;

/// Reads any bytes as what a server sends: from the start, and on an attached link of either role.
///
/// # Panics
/// A message is answered twice or before it was sent, or more arrives than was allowed.
pub fn server_frames(input: &[u8]) {
    for role in [Role::Send("q".to_owned()), Role::Receive("q".to_owned(), Filter::default())] {
        let login = Some(("PLAIN", Vec::new()));
        converse(Client::new(Request { login, ..request(role.clone()) }), input);
        converse(attached(role), input);
    }
}

fn converse(mut client: Client, mut input: &[u8]) {
    let (mut events, mut sent, mut unanswered) = (Vec::new(), 0, BTreeSet::new());
    loop {
        if client.is_attached() && !client.sends() {
            client.allow_up_to(client.accepted() + 3);
        } else if client.is_attached() && client.can_send() {
            client.send(vec![0; MESSAGE_MAX]);
            sent += 1;
            unanswered.insert(sent);
        }
        client.note_written(client.output().len());
        let Ok(Some(bytes)) = client.step(input, &mut events) else { return };
        input = &input[bytes..];
        for event in events.drain(..) {
            match event {
                Event::Answer(number, _) => assert!(unanswered.remove(&number)),
                Event::Message(number, payload) => {
                    assert!(number <= client.accepted() + 3 && payload.len() <= MESSAGE_MAX);
                    client.accept_up_to(number.min(payload.len() as u64));
                }
            }
        }
    }
}

fn request(role: Role) -> Request {
    let (login, container, hostname, idle_ms, name) = Default::default();
    Request { login, container, hostname, frame_max: 4096, idle_ms, message_max: MESSAGE_MAX, name, role }
}

pub(super) fn framed<'a>(performative: &impl Field<'a>, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write(&mut bytes, Kind::Amqp, 0, performative);
    bytes.extend_from_slice(payload);
    let size = bytes.len();
    frame::set_size(&mut bytes, 0, size);
    bytes
}

/// A client without output, whose peer takes only the smallest frames.
pub(super) fn attached(role: Role) -> Client {
    let (source, target) = (Some(Source::default()), Some(Terminus::Target(Target::default())));
    let greeting = [
        AMQP_HEADER.to_vec(),
        framed(&Open { max_frame_size: Some(MIN_MAX_BYTES), ..Open::default() }, &[]),
        framed(&Begin::default(), &[]),
        framed(&Attach { source, target, ..Attach::default() }, &[]),
    ];
    let mut client = Client::new(request(role));
    assert!(client.input(&greeting.concat(), &mut Vec::new()).is_ok() && client.is_attached());
    client.note_written(client.output().len());
    client
}
