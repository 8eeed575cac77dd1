//! `OPTIONS`: the methods of a path, which browsers ask for before a call from another site.

use bytes::Bytes;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ALLOW, HeaderValue,
};
use hyper::{Method, Response};

use crate::http::dispatch;
use crate::http::request::call::Request;
use crate::http::response::body::ResponseBody;

/// How long a browser may remember the answer to OPTIONS.
const REMEMBERED_S: u16 = 1_800;

/// Answers OPTIONS for a known path. Browsers send it without a login.
pub(crate) fn answer(request: &Request) -> Option<Response<ResponseBody>> {
    if request.method != Method::OPTIONS {
        return None;
    }
    let routes = Some(dispatch::find(&request.path)).filter(|routes| !routes.is_empty())?;
    let methods = [Method::HEAD, Method::GET, Method::PUT, Method::POST, Method::DELETE];
    let allowed = methods.iter().filter(|method| routes.iter().any(|route| route.verb.is(method)));
    let allowed: Vec<_> = allowed.map(Method::as_str).chain(["OPTIONS"]).collect();
    let allowed = HeaderValue::try_from(allowed.join(", ")).ok()?;
    let mut response = Response::new(ResponseBody::Whole(Bytes::new()));
    let headers = response.headers_mut();
    headers.insert(ALLOW, allowed.clone());
    // These mean nothing to a browser without the header that admits its origin.
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, allowed);
    headers.insert(ACCESS_CONTROL_MAX_AGE, REMEMBERED_S.into());
    if let Some(wanted) = request.headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    Some(response)
}
