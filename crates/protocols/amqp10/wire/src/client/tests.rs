use proptest::prelude::*;

use super::fuzzing::{MESSAGE_MAX, attached, framed, server_frames};
use super::*;
use crate::composites::performatives::{Disposition, Transfer};
use crate::composites::states::{Accepted, State};

fn flow(seen: u32, incoming_window: u32, credit: u32) -> Vec<u8> {
    let (next_incoming_id, link_credit) = (Some(seen), Some(credit));
    framed(&Flow { next_incoming_id, incoming_window, handle: Some(0), link_credit, ..Flow::default() }, &[])
}

fn settled(first: u32, last: u32, is_accepted: bool) -> Vec<u8> {
    let state = is_accepted.then_some(State::Accepted(Accepted {}));
    framed(&Disposition { is_receiver: true, first, last: Some(last), settled: true, state }, &[])
}

fn transfer(id: u32, [more, aborted]: [bool; 2], part: &[u8]) -> Vec<u8> {
    framed(
        &Transfer { delivery_id: Some(id), more: Flag(more), aborted: Flag(aborted), ..Transfer::default() },
        part,
    )
}

fn feed(client: &mut Client, input: &[u8]) -> Result<Vec<Event>, String> {
    let mut events = Vec::new();
    client.input(input, &mut events).map(|_| events).map_err(|problem| problem.text)
}

/// Takes the payloads of the frames in the output.
fn parts(client: &mut Client) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    while let Some(frame) = frame::next(client.output(), Kind::Amqp, 512).unwrap() {
        parts.push(Performative::parse(frame.body).unwrap().1.to_vec());
        client.note_written(frame.bytes);
    }
    parts
}

#[test]
fn a_large_message_waits_for_the_window_and_cannot_be_accepted_meanwhile() {
    let (mut client, payload) =
        (attached(Role::Send("q".into())), Vec::from_iter((0..2000).map(|n| n as u8)));
    assert!(!client.can_send());
    feed(&mut client, &flow(0, 2, 2)).unwrap();
    client.send(payload.clone());
    let first = parts(&mut client);
    assert_eq!((first.len(), client.can_send()), (2, false));
    assert!(feed(&mut client, &settled(0, 0, true)).is_err());
    feed(&mut client, &flow(2, 100, 2)).unwrap();
    assert_eq!([first, parts(&mut client)].concat().concat(), payload);
    client.send(vec![1]);
    assert!(!client.can_send());
    assert!(matches!(
        feed(&mut client, &settled(1, 1, false)).unwrap()[..],
        [Event::Answer(2, Answer::Refused(_))]
    ));
    assert_eq!(feed(&mut client, &settled(0, 1, true)), Ok(vec![Event::Answer(1, Answer::Accepted)]));
}

#[test]
fn answers_find_their_messages_where_ids_wrap_around() {
    let (mut client, wrap) = (attached(Role::Send("q".into())), 1 << 32);
    client.link.last = wrap - 1;
    feed(&mut client, &flow(0, 9, 9)).unwrap();
    (0..3).for_each(|_| client.send(vec![1]));
    let expected = [wrap, wrap + 1].map(|number| Event::Answer(number, Answer::Accepted));
    assert_eq!(feed(&mut client, &settled(u32::MAX, 0, true)).unwrap(), expected);
}

#[test]
fn only_whole_messages_within_the_credit_and_the_size_arrive_and_are_accepted() {
    let mut client = attached(Role::Receive("q".into(), Filter::default()));
    client.allow_up_to(4);
    parts(&mut client);
    let [whole, more, aborted] = [[false, false], [true, false], [false, true]];
    let frames = [(7, more), (7, whole), (8, more), (8, aborted), (9, whole), (10, whole)];
    let events = feed(&mut client, &frames.map(|(id, flags)| transfer(id, flags, &[id as u8])).concat());
    let expected = [(1, vec![7, 7]), (2, vec![9]), (3, vec![10])];
    assert_eq!(events.unwrap(), expected.map(|(number, payload)| Event::Message(number, payload)));
    client.accept_up_to(2);
    assert_eq!(client.output(), [settled(7, 7, true), settled(9, 9, true)].concat());
    assert!(feed(&mut client, &transfer(11, whole, &[])).unwrap_err().contains("without credit"));
    client.allow_up_to(4);
    assert!(
        feed(&mut client, &transfer(11, more, &[0; MESSAGE_MAX]).repeat(2)).unwrap_err().contains("at most")
    );
}

proptest! {
    #[test]
    fn no_order_of_frames_breaks_the_counts(frames in prop::collection::vec(prop_oneof![
        (0..9u32, 0..9u32, 0..9u32).prop_map(|(seen, window, credit)| flow(seen, window, credit)),
        (0..2u32, 0..3u32, any::<bool>()).prop_map(|(first, last, is_accepted)| settled(first, last, is_accepted)),
        (0..2u32, any::<[bool; 2]>()).prop_map(|(id, flags)| transfer(id, flags, &[1])),
    ], 0..12)) {
        server_frames(&frames.concat());
    }
}
