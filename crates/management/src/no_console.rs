//! A build without the web console.

use hyper::header::HeaderMap;
use hyper::{Method, Response};

use crate::http::response::body::ResponseBody;

/// Returns `None`: this build has no console files.
pub(crate) fn response(_: &Method, _: &str, _: &HeaderMap) -> Option<Response<ResponseBody>> {
    None
}
