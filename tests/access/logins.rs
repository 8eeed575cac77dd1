//! What a login has begun ends with it.

use posthouse_testkit::{Broker, HttpClient, Options, Queue};
use serde_json::json;

use crate::access::User;

#[test]
fn tails_and_leases_end_with_their_login() {
    let broker = Broker::start(Options::memory().http());
    let mut peer = broker.peer();
    for (name, change, reason) in [
        ("deleted", &["delete_user", "deleted"][..], "deleted"),
        ("changed", &["change_password", "changed", "other"], "password"),
        ("untagged", &["set_user_tags", "untagged"], "tag"),
    ] {
        let http = User::add(&broker, name, "management", ".*").client();
        peer.declare(1, &Queue::durable(name));
        peer.publish(1, "", name, "m");
        peer.await_counts(1, name, (1, 0));
        let (_, lease) =
            http.send("POST", &format!("queues/%2F/{name}/leases"), &json!({"visibility": 3600}));
        assert_eq!(lease["messages"][0]["payload"], "m");
        let mut tail = http.stream(&format!("queues/%2F/{name}/tail"));
        broker.ctl(change);
        let (event, end) = tail.next_event().unwrap();
        assert!(event == "end" && end["reason"].as_str().unwrap().contains(reason), "{end}");
        peer.await_counts(1, name, (1, 0));
    }
}

#[test]
fn cookie_of_guest_is_for_this_machine_only() {
    let broker = Broker::start(Options::memory().http().set("POSTHOUSE__HTTP__PROXY_PROTOCOL", true));
    let from = |address: &str| format!("PROXY TCP4 {address} 192.0.2.1 40000 15672\r\n");
    let login = broker.http().behind(&from("127.0.0.1")).call("POST", "session", None);
    let cookie =
        login.head.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next()).unwrap();
    let console =
        HttpClient::stranger(broker.http_address()).with_header(&format!("Cookie: {cookie}\r\nX-Console: 1"));
    assert_eq!(console.clone().behind(&from("127.0.0.1")).ask("GET", "whoami").0, 200);
    assert_eq!(console.behind(&from("203.0.113.7")).ask("GET", "whoami").0, 401);
}
