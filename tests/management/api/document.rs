//! The API's own document matches its behaviour.

use posthouse_testkit::HttpClient;
use serde_json::Value;

use crate::management::broker;

#[test]
fn document_has_the_api_and_metrics() {
    let broker = broker();
    let document = HttpClient::stranger(broker.http_address()).get("openapi.json");
    let paths = document["paths"].as_object().unwrap();
    let below_api = |path: &'static str| paths.contains_key(&format!("/api/{path}"));
    assert!(below_api("overview") && below_api("queues/{vhost}/{queue}") && paths.contains_key("/metrics"));
}

#[test]
fn page_runs_nothing_and_loads_nothing() {
    let broker = broker();
    let page = HttpClient::stranger(broker.http_address());
    for path in ["api/", "api/index.html"] {
        let (status, head, text) = page.page(path);
        assert!(status == 200 && head.to_lowercase().contains("content-type: text/html"), "{head}");
        assert!(head.contains("default-src 'none'; style-src 'sha256-"), "{head}");
        assert!(text.contains("/api/queues/{vhost}/{queue}") && !text.contains("<script"));
        assert!(text.contains("Answer: <a href=\"#Queue\">") && text.contains("<h4 id=\"Queue\">"));
        assert!(text.contains("<code>messages_ready</code></dt><dd><i>integer</i>"));
        let elsewhere = text.matches("href=\"").count() - text.matches("href=\"#").count();
        assert_eq!((elsewhere, text.matches("src=").count()), (1, 0), "only openapi.json is linked");
    }
}

#[test]
fn document_needs_no_login_and_shows_no_object() {
    let broker = broker();
    let (status, _) = broker.http().send("PUT", "queues/%2F/secret-plans", &Value::Null);
    assert_eq!(status, 201);
    let document = HttpClient::stranger(broker.http_address()).get("openapi.json");
    assert!(!document.to_string().contains("secret-plans"));
}
