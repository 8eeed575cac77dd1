//! Two ends of a link in one process.

use tokio::io::{DuplexStream, duplex};

use super::*;

fn host(node: u64, secret: &str) -> Host {
    let identity = Identity { cluster: [1; 16], node, boot: 1, name: format!("rabbit@{node}") };
    let protocols = Protocols { lowest: 1, highest: 1 };
    Host { identity, protocols, secret: Secret::new(secret), port: 0, body_bytes_max: 1 << 20 }
}

fn end(random: u8) -> End<'static> {
    End { nonce: [random; 32], binding: b"known to both" }
}

type Made = Result<(Link<DuplexStream>, Peer), LinkError>;

async fn connect(caller: &Host, answerer: &Host) -> (Made, Made) {
    let (here, there) = duplex(100);
    tokio::join!(caller.call(here, Purpose::Data, end(1)), answerer.answer(there, end(2), |_| Ok(())))
}

#[tokio::test]
async fn nodes_with_one_secret_exchange_frames() {
    let (one, two) = (host(1, "secret"), host(2, "secret"));
    let (here, there) = connect(&one, &two).await;
    let ((mut here, peer), (mut there, caller)) = (here.unwrap(), there.unwrap());
    assert_eq!((peer.identity, caller.identity), (two.identity, one.identity));
    assert_eq!((peer.purpose, caller.purpose, caller.protocol), (Purpose::Data, Purpose::Data, 1));
    let frames: Vec<_> = (0..50u64)
        .map(|stream| Frame {
            kind: 9,
            stream,
            body: vec![7; stream as usize * 99].into(),
            ..Frame::default()
        })
        .collect();
    let send = async {
        frames.iter().for_each(|frame| here.push(frame.clone()));
        here.flush().await.unwrap();
        drop(here);
    };
    let receive = async {
        let mut received = Vec::new();
        while let Some(frame) = there.next().await.unwrap() {
            received.push(frame);
        }
        received
    };
    let ((), received) = tokio::join!(send, receive);
    assert_eq!(received, frames);
}

#[tokio::test]
async fn body_in_parts_arrives_as_one() {
    let (here, there) = connect(&host(1, "secret"), &host(2, "secret")).await;
    let ((mut here, _), (mut there, _)) = (here.unwrap(), there.unwrap());
    let rest = vec![Bytes::from_static(b"bc"), Bytes::new(), Bytes::from_static(b"d")];
    here.push(Frame { kind: 9, body: Bytes::from_static(b"a"), rest, ..Frame::default() });
    here.flush().await.unwrap();
    let received = there.next().await.unwrap().unwrap();
    assert_eq!(received, Frame { kind: 9, body: Bytes::from_static(b"abcd"), ..Frame::default() });
}

#[tokio::test]
async fn both_sides_name_why_a_node_is_refused() {
    let mut elsewhere = host(2, "secret");
    elsewhere.identity.cluster = [2; 16];
    let mut newer = host(2, "secret");
    newer.protocols = Protocols { lowest: 2, highest: 3 };
    let apart = Refusal::Protocol { caller: host(1, "secret").protocols, answerer: newer.protocols };
    for (other, refusal) in [
        (host(2, "guess"), Refusal::Secret),
        (elsewhere, Refusal::Cluster),
        (newer, apart),
        (host(1, "secret"), Refusal::Identity),
    ] {
        let (here, there) = connect(&host(1, "secret"), &other).await;
        for side in [here, there] {
            assert!(
                matches!(side.unwrap_err(), LinkError::Refused(reason) if reason == refusal),
                "{refusal}"
            );
        }
    }
}

#[tokio::test]
async fn peer_can_be_refused_for_reasons_of_the_caller_and_by_its_connection() {
    let (one, two) = (host(1, "secret"), host(2, "secret"));
    let (here, there) = duplex(100);
    let admit = |peer: &Peer| {
        assert_eq!((peer.identity.node, peer.process), (1, [1; 8]));
        Err(Refusal::Twin)
    };
    let (here, there) = tokio::join!(one.call(here, Purpose::Data, end(1)), two.answer(there, end(2), admit));
    assert!(matches!(here.unwrap_err(), LinkError::Refused(Refusal::Twin)));
    assert!(matches!(there.unwrap_err(), LinkError::Refused(Refusal::Twin)));

    // A man in the middle has a separate connection to each node.
    let (here, there) = duplex(100);
    let other = End { binding: b"known to one", ..end(1) };
    let (here, there) =
        tokio::join!(one.call(here, Purpose::Data, other), two.answer(there, end(2), |_| Ok(())));
    assert!(matches!(here.unwrap_err(), LinkError::Refused(Refusal::Secret)));
    assert!(matches!(there.unwrap_err(), LinkError::Refused(Refusal::Secret)));
}

#[tokio::test]
async fn stranger_gets_no_proof_and_no_memory() {
    let (mut stranger, there) = duplex(10_000);
    let frame = Frame { kind: HELLO, body: vec![0; 100_000].into(), ..Frame::default() };
    stranger.write_all(&frame.header()).await.unwrap();
    let error = host(1, "secret").answer(there, end(2), |_| Ok(())).await.unwrap_err().to_string();
    assert_eq!(error, "a frame of kind 1 has 100000 bytes, expected at most 327");

    let (mut stranger, there) = duplex(10_000);
    stranger.write_all(b"GET / HTTP/1.1\r\nHost: posthouse\r\n\r\n").await.unwrap();
    let error = host(1, "secret").answer(there, end(2), |_| Ok(())).await.unwrap_err().to_string();
    assert!(error.starts_with("a frame of kind "), "{error}");

    // Before the caller authenticates, the node sends only its hello.
    let (stranger, there) = duplex(10_000);
    let mut stranger = Link::new(stranger);
    let hello = host(2, "guess").hello(Purpose::Control, [1; 32]);
    let talk = async {
        stranger.send_body(HELLO, hello.encode()).await.unwrap();
        stranger.expect(HELLO, "a hello").await.unwrap();
        stranger.send_body(PROOF, Bytes::from_static(&[0; 32])).await.unwrap();
        stranger.next().await.unwrap().unwrap()
    };
    let node = host(1, "secret");
    let (answer, result) = tokio::join!(talk, node.answer(there, end(2), |_| Ok(())));
    assert_eq!((answer.kind, &answer.body[..]), (REFUSAL, &[Refusal::Secret.code()][..]));
    assert!(matches!(result.unwrap_err(), LinkError::Refused(Refusal::Secret)));
}
