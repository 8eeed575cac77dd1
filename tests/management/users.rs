//! A user's tags and permissions determine what the user may see and do.

use posthouse_testkit::{Broker, HttpClient, Options};
use serde_json::{Value, json};

use crate::management::{broker, eventually};

/// A user with these tags who may do everything with names that begin with `own` in `/`, and nothing in the virtual
/// host `secret`.
fn user(broker: &Broker, tags: &str) -> HttpClient {
    let http = broker.http();
    http.send("PUT", "vhosts/secret", &json!({}));
    assert_eq!(http.send("PUT", "users/ann", &json!({"password": "pw", "tags": tags})).0, 201);
    let own = json!({"configure": "^own", "write": "^own", "read": "^own"});
    assert_eq!(http.send("PUT", "permissions/%2F/ann", &own).0, 201);
    HttpClient::new(broker.http_address(), "ann", "pw")
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|object| object["name"].as_str().unwrap()).collect()
}

#[test]
fn management_user_does_what_a_client_could() {
    let broker = broker();
    let ann = user(&broker, "management");
    assert_eq!(ann.get("whoami"), json!({"name": "ann", "tags": ["management"], "is_internal_user": true}));
    assert_eq!(names(&ann.get("vhosts")), ["/"]);
    assert_eq!(ann.ask("GET", "queues/secret").0, 404);
    assert_eq!(ann.send("PUT", "queues/%2F/own", &json!({})).0, 201);
    let (status, refused) = ann.send("PUT", "queues/%2F/other", &json!({}));
    assert_eq!((status, &refused["error"]), (401, &json!("not_authorised")));
    assert_eq!(ann.send("POST", "bindings/%2F/e/amq.topic/q/own", &json!({"routing_key": "k"})).0, 401);
    assert_eq!(ann.send("PUT", "policies/%2F/p", &json!({})).0, 401);
    assert_eq!(ann.ask("GET", "users").0, 401);
    assert_eq!(ann.ask("GET", "nodes").0, 401);
    // Other users' connections are not accessible.
    let _peer = broker.peer();
    assert_eq!(ann.get("connections"), json!([]));
    assert_eq!(ann.get("overview")["object_totals"]["connections"], json!(0));
}

#[test]
fn policymaker_changes_no_limits_of_operators() {
    let broker = broker();
    let ann = user(&broker, "policymaker");
    let http = broker.http();
    assert_eq!(http.send("PUT", "vhost-limits/%2F/max-queues", &json!({"value": 9})).0, 204);
    for component in ["vhost-limits/%2F/limits", "operator_policy/%2F/p"] {
        assert_eq!(ann.ask("DELETE", &format!("parameters/{component}")).0, 401, "{component}");
        let value = json!({"value": {"max-queues": 1000}});
        assert_eq!(ann.send("PUT", &format!("parameters/{component}"), &value).0, 401, "{component}");
    }
    assert_eq!(http.get("vhost-limits/%2F")[0]["value"], json!({"max-queues": 9}));
}

#[test]
fn messages_are_redriven_to_queues_that_the_user_may_write_to() {
    let broker = broker();
    let (ann, http) = (user(&broker, "management"), broker.http());
    let arguments = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "own-dead"});
    http.send("PUT", "queues/%2F/own-dead", &json!({"durable": true}));
    http.send("PUT", "queues/%2F/payments", &json!({"durable": true, "arguments": arguments}));
    let message =
        json!({"routing_key": "payments", "payload": "x", "payload_encoding": "string", "properties": {}});
    assert_eq!(http.send("POST", "exchanges/%2F/amq.default/publish", &message).1["routed"], true);
    let reject = json!({"count": 1, "ackmode": "reject_requeue_false", "encoding": "auto"});
    assert_eq!(http.send("POST", "queues/%2F/payments/get", &reject).0, 200);
    eventually(|| (http.get("queues/%2F/own-dead")["messages"] == 1).then_some(()));
    let redrive = |http: &HttpClient| http.send("POST", "queues/%2F/own-dead/messages/redrive", &json!({})).1;
    assert_eq!(redrive(&ann), json!({"messages": 0, "stayed": 1, "progress": null}));
    assert_eq!(redrive(&http)["messages"], 1);
}

#[test]
fn monitoring_user_sees_everything_and_changes_nothing() {
    let broker = broker();
    let ann = user(&broker, "monitoring");
    let _peer = broker.peer();
    assert_eq!(names(&ann.get("vhosts")), ["/", "secret"]);
    assert_eq!(ann.get("connections").as_array().unwrap().len(), 1);
    assert_eq!(ann.ask("GET", "nodes").0, 200);
    assert_eq!(ann.send("PUT", "queues/secret/q", &json!({})).0, 401);
    assert_eq!(ann.send("PUT", "vhosts/x", &json!({})).0, 401);
}

#[test]
fn user_without_tag_may_not_log_in() {
    let broker = broker();
    let ann = user(&broker, "");
    let (status, refused) = ann.ask("GET", "whoami");
    assert_eq!((status, &refused["reason"]), (401, &json!("Not management user")));
}

#[test]
fn probes_need_no_login() {
    let broker = broker();
    let stranger = HttpClient::stranger(broker.http_address());
    assert_eq!(stranger.get("health/checks/ready-to-serve-clients")["status"], "ok");
    assert!(stranger.get("version").is_string());
    let answer = stranger.call("GET", "overview", None);
    assert_eq!((answer.status, &answer.body), (401, &Value::Null));
    assert!(answer.head.contains("www-authenticate: Basic realm="), "{}", answer.head);
    let wrong = HttpClient::new(broker.http_address(), "guest", "wrong").call("GET", "overview", None);
    assert_eq!((wrong.status, &wrong.body["error"]), (401, &json!("not_authorized")));
    assert!(!wrong.head.contains("www-authenticate"));
}

#[test]
fn logins_are_counted_by_protocol_and_source() {
    let broker = Broker::start(Options::memory().http().standalone("the route names one node"));
    let http = broker.http();
    let stranger = HttpClient::new(broker.http_address(), "nobody", "x");
    assert_eq!(stranger.ask("GET", "whoami").0, 401);
    let node = http.get("overview")["node"].as_str().unwrap().to_owned();
    let rows = http.get(&format!("auth/attempts/{node}"));
    assert_eq!((&rows[0]["protocol"], &rows[0]["auth_attempts_failed"]), (&json!("http"), &json!(1)));
    let sources = http.get(&format!("auth/attempts/{node}/source"));
    let refused = sources.as_array().unwrap().iter().find(|row| row["username"] == "nobody").unwrap();
    assert_eq!((&refused["remote_address"], &refused["auth_attempts"]), (&json!("127.0.0.1"), &json!(1)));
    assert_eq!(http.ask("DELETE", &format!("auth/attempts/{node}")).0, 204);
    assert_eq!(http.get(&format!("auth/attempts/{node}"))[0]["auth_attempts_failed"], 0);
}
