//! Entry points for `crates/fuzz`. Each takes any input, and panics only if a parser breaks a rule.

use std::hint::black_box;
use std::time::SystemTime;

use hyper::Method;
use hyper::header::{AUTHORIZATION, HeaderMap, RETRY_AFTER};
use serde_json::json;

use crate::http::request::call::Request;
use crate::http::response::reply::Reply;
pub use crate::http::sessions::fuzz as session;
use crate::http::{access, dispatch, sessions, web_socket};
use crate::{listing, series, spans};

/// Reads the path and the query of a request, finds its routes, and filters, sorts and pages a list as it asks.
pub fn target(text: &str) {
    let Ok(uri) = text.parse() else { return };
    let request = Request::new(Method::GET, &uri, HeaderMap::new());
    for route in dispatch::find(&request.path) {
        black_box(route.values_in(&request.path));
    }
    black_box(series::Wanted::of(&request).is_ok());
    let rows = [("b", 2), ("A", 30)].map(|(name, count)| json!({"name": name, "stats": {"count": count}}));
    if let Ok(Reply::List(listed)) = listing::listed(&request, rows.to_vec()) {
        assert!(listed.count() <= rows.len());
    }
}

/// Reads headers, one to a line: logins, cookies, the opening of a WebSocket, and a collector's `Retry-After`.
pub fn headers(text: &str) {
    let mut request = hyper::Request::builder();
    for (name, value) in text.lines().filter_map(|line| line.split_once(':')) {
        request = request.header(name, value);
    }
    let Ok(request) = request.body(()) else { return };
    let headers = request.headers();
    black_box(headers.get(AUTHORIZATION).map(|value| access::credentials(value.as_bytes())));
    black_box(sessions::token(headers));
    black_box(web_socket::accept(&request, &["mqtt"], &["https://page.example".to_owned()]).is_ok());
    let pause = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    black_box(pause.map(|pause| spans::retry_after(pause, SystemTime::UNIX_EPOCH)));
}
