//! The API's own document matches its behaviour.

use posthouse_testkit::HttpClient;
use serde_json::Value;

use super::broker;

#[test]
fn documented_lists_and_objects_can_be_had() {
    let broker = broker();
    let http = broker.http();
    let document = HttpClient::stranger(broker.http_address()).get("openapi.json");
    let paths = document["paths"].as_object().unwrap();
    let below_api = |path: &'static str| paths.contains_key(&format!("/api/{path}"));
    assert!(below_api("overview") && below_api("queues/{vhost}/{queue}") && paths.contains_key("/metrics"));
    let fixed = paths.iter().filter(|(path, methods)| !path.contains('{') && methods["get"].is_object());
    let mut lists = 0;
    for (path, methods) in fixed {
        let content = &methods["get"]["responses"]["200"]["content"];
        let Some(schema) = content.get("application/json").map(|content| &content["schema"]) else {
            continue;
        };
        let answer = http.get(path.strip_prefix("/api/").unwrap());
        if schema["$ref"] == "#/components/schemas/List" {
            assert!(answer.is_array(), "{path}: {answer}");
            lists += 1;
        } else if schema["type"] == "object" {
            assert!(answer.is_object(), "{path}: {answer}");
        }
    }
    assert!(lists > 10, "{lists} lists");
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
