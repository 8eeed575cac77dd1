//! `posthouse pub` and `posthouse sub`.

use posthouse_testkit::{Broker, FieldValue, Options, Properties, Publish, Queue, program, table};
use serde_json::Value;

use crate::management::eventually;
use crate::shell::{printed, refused};

/// Addresses of a broker by AMQP, MQTT and HTTP.
fn addresses(broker: &Broker) -> [String; 3] {
    let [amqp, mqtt, http] = [broker.address(), broker.mqtt_address(), broker.http_address()];
    [format!("amqp://{amqp}"), format!("mqtt://{mqtt}"), format!("http://{http}")]
}

#[test]
fn message_goes_by_each_protocol_and_comes_by_each() {
    let broker = Broker::start(Options::memory().http());
    let [amqp, mqtt, http] = addresses(&broker);
    broker.peer().declare(1, &Queue::named("work"));
    let with = ["-D", "content_type=text/plain", "-H", "room=kitchen"];
    let publish = |uri: &str, place: [&str; 2], message: &str| {
        printed(&[&["pub", uri], &place[..], &["-m", message], &with[..]].concat(), "");
    };
    publish(&amqp, ["--queue", "work"], "by AMQP");
    publish(&mqtt, ["-t", "$queue/work"], "by MQTT");
    publish(&http, ["--queue", "work"], "by HTTP");
    for (message, uri) in [("by AMQP", &http), ("by MQTT", &amqp), ("by HTTP", &amqp)] {
        let line = printed(&["sub", uri, "--queue", "work", "-c", "1", "--json"], "");
        let line: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(line["payload"], message);
        assert_eq!(line["properties"]["content_type"], "text/plain");
        assert_eq!(line["properties"]["headers"]["room"], "kitchen");
    }
    // Retained, so that it waits for its subscriber.
    printed(&["pub", &mqtt, "-t", "rooms/kitchen/temp", "-r", "-m", "-21", "-H", "unit=C"], "");
    let format = ["-F", "%t=%p %{unit} %r%q"];
    let line = printed(&[&["sub", &*mqtt, "-t", "rooms/+/#", "-c", "1"], &format[..]].concat(), "");
    assert_eq!(line, "rooms/kitchen/temp=-21 C 11\n");
}

#[test]
fn lines_are_messages_and_what_is_not_printed_stays() {
    let broker = Broker::start(Options::memory().http());
    let [amqp, mqtt, http] = addresses(&broker);
    broker.peer().declare(1, &Queue::named("work"));
    for (uri, place) in
        [(&amqp, ["--queue", "work"]), (&mqtt, ["-t", "$queue/work"]), (&http, ["--queue", "work"])]
    {
        printed(&[&["pub", &**uri], &place[..], &["-l"]].concat(), "one\r\ntwo\nthree");
        let first = printed(&["sub", &amqp, "--queue", "work", "-c", "2"], "");
        assert_eq!(first, "one\ntwo\n");
        // On a busy machine the second may pass before the message arrives.
        let subscribe = ["sub", uri, place[0], place[1], "-W", "1", "-v"];
        let rest = eventually(|| Some(printed(&subscribe, "")).filter(|rest| !rest.is_empty()));
        assert!(rest.ends_with(" three\n") && rest.lines().count() == 1, "{rest}");
    }
}

#[test]
fn session_gets_what_came_while_the_command_was_away() {
    let broker = Broker::start(Options::memory().http());
    let [_, mqtt, _] = addresses(&broker);
    let subscribe = ["sub", &*mqtt, "-t", "news", "-i", "reader", "--session", "100", "-q", "2"];
    assert_eq!(printed(&[&subscribe[..], &["-W", "0"]].concat(), ""), "");
    printed(&["pub", &mqtt, "-t", "news", "-q", "2", "-c", "2", "-m", "late"], "");
    assert_eq!(printed(&[&subscribe[..], &["-c", "2"]].concat(), ""), "late\nlate\n");
}

#[test]
fn scripts_are_told_what_went_wrong() {
    let broker = Broker::start(Options::memory().http());
    let [amqp, mqtt, http] = addresses(&broker);
    broker.peer().declare(1, &Queue::named("empty"));
    let late = "posthouse: sub: expected 1 messages, got 0, and none for 1 s";
    for (words, code, complaint) in [
        (&["sub", &*amqp, "--queue", "empty", "-c", "1", "-W", "1"][..], 27, late),
        (
            &["pub", &*amqp, "--queue", "missing", "-m", "x"],
            1,
            "posthouse: pub: the broker returned a message: 312 NO_ROUTE (exchange '', routing key 'missing')",
        ),
        (
            &["pub", &*http, "--queue", "missing", "-m", "x"],
            1,
            "posthouse: pub: the message is unroutable (exchange '', routing key 'missing')",
        ),
        (
            &["pub", &*mqtt, "--queue", "work", "-m", "x"],
            2,
            "posthouse: pub: expected --topic with MQTT; the topic of a queue of Posthouse is '$queue/work'",
        ),
        (&["sub", &*amqp], 2, "posthouse: sub: expected --topic, --queue or --exchange"),
    ] {
        assert_eq!(refused(words), (code, complaint.to_owned()));
    }
    let (code, complaint) = refused(&["pub", "mqtt://nobody:x@127.0.0.1:1", "-t", "t", "-m", "x"]);
    assert!(
        code == 1 && complaint.contains("127.0.0.1:1: ") && complaint.lines().count() == 1,
        "{complaint}"
    );
}

#[test]
fn certificates_are_verified_and_name_the_client() {
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path().to_str().unwrap();
    let made = program().args(["ctl", "make_certificates", folder, "--client", "device"]).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let file = |name: &str| format!("{folder}/{name}.pem");
    let (certificate, key) = (file("client_certificate"), file("client_key"));
    let broker = Broker::start(
        Options::memory()
            .http()
            .listen("--amqps", "127.0.0.1:0")
            .listen("--mqtts", "127.0.0.1:0")
            .set("POSTHOUSE__TLS__CERTFILE", file("server_certificate"))
            .set("POSTHOUSE__TLS__KEYFILE", file("server_key"))
            .set("POSTHOUSE__TLS__CACERTFILE", file("ca_certificate"))
            .set("POSTHOUSE__TLS__VERIFY", "verify_peer")
            .set("POSTHOUSE__MQTT__SSL_CERT_CLIENT_ID_FROM", "common_name"),
    );
    // Only the start of the broker shows the port.
    let shown = broker.http().get("overview")["listeners"].clone();
    let port = |protocol: &str| {
        let mut listeners = shown.as_array().unwrap().iter();
        listeners.find(|listener| listener["protocol"] == protocol).unwrap()["port"].clone()
    };
    let uri = format!("amqps://localhost:{}", port("amqp/ssl"));
    broker.peer().declare(1, &Queue::named("q"));
    let publish = ["pub", &*uri, "--queue", "q", "-m", "secret"];
    let (code, complaint) = refused(&publish);
    assert!(code == 1 && complaint.to_lowercase().contains("certificate"), "{complaint}");
    printed(&[&publish[..], &["--ca-file", &file("ca_certificate")]].concat(), "");
    printed(&[&publish[..], &["--insecure"]].concat(), "");
    assert_eq!(printed(&["sub", &uri, "--insecure", "--queue", "q", "-c", "2"], ""), "secret\nsecret\n");
    // The identifier of a client is the name in its certificate.
    let uri = format!("mqtts://guest:guest@localhost:{}", port("mqtt/ssl"));
    let publish =
        ["pub", &uri, "--insecure", "-t", "t", "-m", "x", "--cert-file", &certificate, "--key-file", &key];
    printed(&[&publish[..], &["-i", "device"]].concat(), "");
    let (code, complaint) = refused(&[&publish[..], &["-i", "other"]].concat());
    assert!(code == 1 && complaint.contains("expected the client identifier in"), "{complaint}");
}

#[test]
fn password_is_proved_and_not_sent() {
    let broker = Broker::start(Options::memory().set("POSTHOUSE__AUTH__SCRAM", "true"));
    let with = |password: &str| format!("mqtt://guest:{password}@{}", broker.mqtt_address());
    printed(&["pub", &with("guest"), "--scram", "-t", "t", "-m", "x"], "");
    let (code, complaint) = refused(&["pub", &with("wrong"), "--scram", "-t", "t", "-m", "x"]);
    assert!(code == 1 && complaint.contains("Bad User Name or Password"), "{complaint}");
    let old = refused(&["pub", &with("guest"), "--scram", "--mqtt-version", "3.1.1", "-t", "t", "-m", "x"]);
    assert_eq!(old, (2, "posthouse: pub: expected --mqtt-version 5 with --scram".to_owned()));
}

#[test]
fn all_json_that_commands_print_of_messages_can_be_imported() {
    let broker = Broker::start(Options::memory().http());
    let [amqp, mqtt, http] = addresses(&broker);
    let (mut peer, file) = (broker.peer(), tempfile::NamedTempFile::new().unwrap());
    peer.declare(1, &Queue::durable("work"));
    peer.select_confirms(1);
    let ctl = |words: &[&str]| {
        printed(
            &[&["ctl", "--data-dir", broker.data_dir().to_str().unwrap(), "--formatter", "json"], words]
                .concat(),
            "",
        )
    };
    let sub =
        |uri: &str, place: [&str; 2]| printed(&[&["sub", uri, "-c", "2", "--json"], &place[..]].concat(), "");
    let import = |text: &str| {
        std::fs::write(file.path(), text).unwrap();
        broker.ctl(&["import_messages", "work", file.path().to_str().unwrap()]);
    };
    let properties = Properties { headers: Some(table([("n", FieldValue::U8(1))])), ..Properties::default() };
    for body in [&b"one"[..], b"\xfftwo"] {
        peer.publish_with(1, &Publish { body, properties: properties.clone(), ..Publish::to("", "work") });
    }
    peer.confirmed(1, 2);
    import(&sub(&amqp, ["--queue", "work"]));
    peer.await_counts(1, "work", (2, 0));
    let first = peer.get(1, "work", false).unwrap();
    assert_eq!(first.properties(), Properties { delivery_mode: Some(2), ..properties });
    peer.close_channel(1);
    peer.open_channel(1);
    peer.await_counts(1, "work", (2, 0));
    import(&sub(&http, ["--queue", "work"]));
    import(&sub(&mqtt, ["-t", "$queue/work"]));
    peer.await_counts(1, "work", (2, 0));
    import(&ctl(&["browse_queue", "work"]));
    import(&ctl(&["get", "work", "--count", "4", "--ack"]));
    let bodies: Vec<_> = std::iter::from_fn(|| peer.get(1, "work", true)).map(|got| got.body).collect();
    assert_eq!(bodies, [&b"one"[..], b"\xfftwo"].repeat(2));
    std::fs::write(file.path(), r#"{"payload": "cu", "payload_bytes": 3, "truncated": true}"#).unwrap();
    assert!(
        broker.ctl_refused(&["import_messages", "work", file.path().to_str().unwrap()]).contains("truncated")
    );
}

#[test]
fn topics_of_kafka_have_keys_and_offsets_and_browsing_removes_nothing() {
    let broker = Broker::start(Options::memory().http());
    let [amqp, _, http] = addresses(&broker);
    broker.ctl(&["add_super_stream", "clicks", "--partitions", "1"]);
    for uri in [&amqp, &http] {
        let output = super::run(&["pub", uri, "-t", "clicks", "-m", "lost", "-c", "3"], "");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && said.matches("nothing was stored").count() == 1, "{said}");
    }
    printed(&["pub", &http, "-T", "clicks", "-k", "ann", "-H", "a=b", "-l"], "one\ntwo\n");
    printed(&["pub", &http, "-T", "clicks", "-m", "three"], "");
    let sub = |flags: &[&str]| printed(&[&["sub", &*http, "-T", "clicks"], flags].concat(), "");
    assert_eq!(sub(&["-b", "-k", "ann", "-F", "%P %o %k %{a} %p"]), "0 0 ann b one\n0 1 ann b two\n");
    assert_eq!(sub(&["-o", "1", "-c", "2"]), "two\nthree\n");
    std::thread::scope(|scope| {
        let follower = scope.spawn(|| sub(&["-c", "1", "-W", "60"]));
        while !follower.is_finished() {
            broker.ctl(&["send_record", "clicks", "live"]);
        }
        assert_eq!(follower.join().unwrap(), "live\n");
    });
    assert_eq!(refused(&["pub", &http, "-T", "missing", "-m", "x"]).0, 1);
    broker.peer().declare(1, &Queue::named("work"));
    printed(&["pub", &amqp, "--queue", "work", "-l"], "a\nb\n");
    assert_eq!(refused(&["sub", &amqp, "--queue", "work", "--browse"]).0, 2);
    for _ in 0..2 {
        assert_eq!(printed(&["sub", &http, "--queue", "work", "--browse"], ""), "a\nb\n");
    }
}

#[test]
fn keys_values_and_headers_of_records_stay_text() {
    const HOSTILE: &str = "\x1b[2J\u{9b}2J\x7f";
    let broker = Broker::start(Options::memory().http());
    let [.., http] = addresses(&broker);
    broker.ctl(&["create_topic", "t"]);
    printed(
        &["pub", &http, "-T", "t", "-k", HOSTILE, "-H", &format!("{HOSTILE}={HOSTILE}"), "-m", HOSTILE],
        "",
    );
    let browse = |form| broker.ctl(&["browse_topic", "t", "--formatter", form, "key", "value", "headers"]);
    let sub = |offset| printed(&["sub", &http, "-T", "t", "--browse", "--json", "-o", offset], "");
    let of_stream = broker.ctl(&["browse_queue", "t-0", "--formatter", "json"]);
    for text in [browse("table"), browse("csv"), browse("json"), sub("0"), of_stream] {
        assert!(text.contains("2J") && !text.contains(['\x1b', '\u{9b}', '\x7f']), "{text:?}");
    }
    broker.ctl(&["send_record", "t", "", "--key", "/w==", "--encoding", "base64"]);
    for (offset, key, encoding) in [("0", HOSTILE, "string"), ("1", "/w==", "base64")] {
        let record: serde_json::Value = serde_json::from_str(sub(offset).lines().next().unwrap()).unwrap();
        assert_eq!([&record["key"], &record["key_encoding"]], [key, encoding]);
    }
}
