//! Responses and errors, worded as in RabbitMQ's management API.

use std::time::Duration;

use bytes::Bytes;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue, LOCATION, SET_COOKIE, WWW_AUTHENTICATE,
};
use hyper::{Response, StatusCode};
use posthouse_admin::AdminError;
use posthouse_admin::messages::import_lines::Imported;
use posthouse_admin::topics::action::ActionError;
use posthouse_auth::authorities::AuthError;
use posthouse_model::errors::{BrokerError, ErrorKind};
use posthouse_node::cluster::requests::relay;
use posthouse_storage::meta::MetaError;
use serde_json::{Value, json};

use crate::http::response::body::{Parts, ResponseBody, Rows};
use crate::http::response::live::Live;
use crate::http::response::steps::Steps;

/// The result of a call.
pub(crate) type Answer = Result<Reply, Refusal>;

/// What is left to do of a call. It may block.
pub(crate) type Rest = Box<dyn FnOnce() -> Answer + Send>;

/// The response of a successful call.
pub(crate) enum Reply {
    /// A document.
    Json(Value),
    /// A list.
    List(Rows),
    /// A document, with a cookie to set.
    WithCookie(Value, HeaderValue),
    /// Metrics in Prometheus' text format.
    Metrics(Parts),
    /// Plain text.
    Text(String),
    /// Bytes for a standby.
    Bytes(Vec<u8>),
    /// A page for browsers.
    Page {
        html: String,
        /// The page's Content-Security-Policy.
        policy: HeaderValue,
    },
    /// JSON lines, generated as the client reads them.
    Lines(Box<Steps>),
    /// Lines were published.
    Imported(Imported),
    /// Events as they occur.
    Live(Box<Live>),
    /// An object was created; with its path, if it has one.
    Created(Option<String>),
    /// No result yet: the server retries the call shortly.
    RetryLater,
    /// The call is partly done: the server runs the `rest` of it `after` a pause, unless the client disconnects.
    Continue { after: Duration, rest: Rest },
    /// Another node must answer first. The server waits for that without a slot, and then runs the rest of the call.
    Awaiting(relay::Reply<Rest>),
    /// Success without a body.
    Done,
}

impl Reply {
    /// Finishes a call with a result that may have to come from another node.
    pub(crate) fn after<T: Send + 'static>(
        result: relay::Reply<T>,
        finish: impl FnOnce(T) -> Answer + Send + 'static,
    ) -> Self {
        Self::Awaiting(result.map(|result| -> Rest { Box::new(move || finish(result)) }))
    }
}

/// Why a call was refused.
#[derive(Debug)]
pub(crate) struct Refusal {
    status: StatusCode,
    body: Option<Value>,
    asks_for_login: bool,
}

impl Refusal {
    /// Creates a refusal with a body in RabbitMQ's format.
    fn new(status: StatusCode, error: &str, reason: impl Into<Value>) -> Self {
        let reason = reason.into();
        Self { status, body: Some(json!({"error": error, "reason": reason})), asks_for_login: false }
    }

    /// Returns the status and the body, for another node.
    pub(crate) fn into_parts(self) -> (u16, Option<Value>) {
        (self.status.as_u16(), self.body)
    }

    /// Returns whether a permission is lacking, and a reason for the audit log. Other texts may quote the body.
    pub(crate) fn for_audit(&self) -> (bool, String) {
        let is_denial = matches!(self.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let reason = self.body.as_ref().and_then(|body| body["reason"].as_str()).filter(|_| is_denial);
        (is_denial, reason.map_or_else(|| self.status.to_string(), str::to_owned))
    }

    /// Words it as Confluent's schema registry does.
    pub(crate) fn for_registry(self) -> Self {
        let body = self.body.unwrap_or_default();
        let code = body["error_code"].as_u64().unwrap_or(self.status.as_u16().into());
        let message = body["reason"].as_str().or(self.status.canonical_reason());
        Self { body: Some(json!({"error_code": code, "message": message})), ..self }
    }

    /// Repeats the refusal of another node.
    pub(crate) fn from_parts(status: u16, body: Option<Value>) -> Self {
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
        Self { status, body, asks_for_login: false }
    }

    /// Reports an unknown path or object.
    pub(crate) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", "Not Found")
    }

    /// Reports that the object to be used or changed does not exist.
    pub(crate) fn missing(reason: impl Into<Value>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", reason)
    }

    /// Reports a method that the path does not support.
    pub(crate) fn wrong_method() -> Self {
        Self { status: StatusCode::METHOD_NOT_ALLOWED, body: None, asks_for_login: false }
    }

    /// Reports an invalid request.
    pub(crate) fn bad_request(reason: impl Into<Value>) -> Self {
        Self::because_of("bad_request", reason)
    }

    /// Reports an invalid request with a specific error name.
    pub(crate) fn because_of(error: &str, reason: impl Into<Value>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error, reason)
    }

    /// Reports a partial publish: the message after the first `published` was refused.
    pub(crate) fn partial_publish(published: u64, refused: Value) -> Self {
        let body =
            json!({"error": "bad_request", "reason": refused, "published": published, "refused": refused});
        Self { body: Some(body), ..Self::bad_request(Value::Null) }
    }

    /// Reports that the path serves WebSocket only.
    pub(crate) fn upgrade_required(reason: &str) -> Self {
        Self::new(StatusCode::UPGRADE_REQUIRED, "upgrade_required", reason)
    }

    /// Reports that the request's origin is not allowed.
    pub(crate) fn forbidden(reason: String) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", reason)
    }

    /// Reports an unsupported content type.
    pub(crate) fn wrong_type(got: &str) -> Self {
        let reason = format!("expected the content type application/json, got {got}");
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", reason)
    }

    /// Reports that the body is too large.
    pub(crate) fn too_large(most: usize) -> Self {
        let reason = format!("expected a body of at most {most} bytes, got more");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "payload_too_large", reason)
    }

    /// Reports a timeout while reading the body.
    pub(crate) fn too_slow() -> Self {
        Self::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", "the body did not arrive in time")
    }

    /// Reports missing credentials.
    pub(crate) fn no_login() -> Self {
        Self { status: StatusCode::UNAUTHORIZED, body: None, asks_for_login: true }
    }

    /// Reports that the web console session has ended.
    pub(crate) fn no_session() -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "no_session", "expected a login")
    }

    /// Reports a wrong user name or password.
    pub(crate) fn wrong_login() -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "not_authorized", "Not_Authorized")
    }

    /// Reports that the user lacks permission.
    pub(crate) fn not_allowed(reason: impl Into<Value>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "not_authorised", reason)
    }

    /// Reports a failed health check; the body has the reason.
    pub(crate) fn unhealthy(body: Value) -> Self {
        Self { status: StatusCode::SERVICE_UNAVAILABLE, body: Some(body), asks_for_login: false }
    }

    /// Reports that the limit of concurrent streams or leases is reached.
    pub(crate) fn too_many(what: &str, most: usize) -> Self {
        let reason = format!("expected at most {most} {what} at a time");
        Self::new(StatusCode::TOO_MANY_REQUESTS, "too_many_requests", reason)
    }

    /// Reports a valid request that the broker cannot carry out at present.
    pub(crate) fn unavailable(reason: impl Into<Value>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "service_unavailable", reason)
    }

    /// Reports an internal error.
    pub(crate) fn fault(reason: String) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal_server_error", reason)
    }
}

impl From<BrokerError> for Refusal {
    fn from(error: BrokerError) -> Self {
        let reason = error.to_string();
        match error.kind() {
            ErrorKind::NotFound => Self::missing(reason),
            ErrorKind::Refused => Self::not_allowed(reason),
            _ => Self::bad_request(reason),
        }
    }
}

impl From<ActionError> for Refusal {
    fn from(error: ActionError) -> Self {
        match error {
            ActionError::Missing(reason) => Self::missing(reason),
            ActionError::Denied(reason) => Self::not_allowed(reason),
            ActionError::Invalid(reason) => Self::bad_request(reason),
            ActionError::Unavailable(reason) => Self::unavailable(reason),
        }
    }
}

impl From<AdminError> for Refusal {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Broker(error) => error.into(),
            AdminError::NoSuchVhost(_)
            | AdminError::NoSuchConnection(_)
            | AdminError::NoSuchParameter
            | AdminError::NoSuchLink
            | AdminError::Auth(AuthError::NoSuchUser(_)) => Self::not_found(),
            AdminError::Meta(MetaError::Undecided(_)) => Self::unavailable(error.to_string()),
            AdminError::NoAnswer(_)
            | AdminError::OnNode { .. }
            | AdminError::Unreadable(_)
            | AdminError::Meta(_)
            | AdminError::Storage(_) => Self::fault(error.to_string()),
            AdminError::Blocked(_) | AdminError::NodeSilent { .. } | AdminError::Unconfirmed(_) => {
                Self::unavailable(error.to_string())
            }
            other => Self::bad_request(other.to_string()),
        }
    }
}

/// Converts a handler's result to an HTTP response.
pub(crate) fn response(answer: Answer) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::Whole(Bytes::new()));
    let mut set = |name, value| response.headers_mut().insert(name, value);
    set(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    let mut kind = "application/json";
    let (status, body) = match answer {
        Ok(Reply::Json(document)) => (StatusCode::OK, Some(whole(&document))),
        Ok(Reply::WithCookie(document, cookie)) => {
            set(SET_COOKIE, cookie);
            (StatusCode::OK, Some(whole(&document)))
        }
        Ok(Reply::List(rows)) => (StatusCode::OK, Some(ResponseBody::list(rows))),
        Ok(Reply::Metrics(parts)) => {
            kind = "text/plain; version=0.0.4; charset=utf-8";
            (StatusCode::OK, Some(ResponseBody::Steps(Box::new(Steps::of_text(parts)))))
        }
        Ok(Reply::Text(text)) => {
            kind = "text/plain; charset=utf-8";
            (StatusCode::OK, Some(ResponseBody::Whole(text.into())))
        }
        Ok(Reply::Bytes(bytes)) => {
            kind = "application/octet-stream";
            (StatusCode::OK, Some(ResponseBody::Whole(bytes.into())))
        }
        Ok(Reply::Page { html, policy }) => {
            kind = "text/html; charset=utf-8";
            set(CONTENT_SECURITY_POLICY, policy);
            (StatusCode::OK, Some(ResponseBody::Whole(html.into())))
        }
        Ok(Reply::Lines(steps)) => {
            kind = "application/x-ndjson";
            (StatusCode::OK, Some(ResponseBody::Steps(steps)))
        }
        Ok(Reply::Imported(Imported { lines, messages, .. })) => {
            (StatusCode::OK, Some(whole(&json!({"lines": lines, "published": messages}))))
        }
        Ok(Reply::Live(live)) => {
            kind = "text/event-stream";
            // Otherwise nginx holds events back until its buffer is full.
            set(hyper::header::HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
            (StatusCode::OK, Some(ResponseBody::Live(live)))
        }
        // The server handles `RetryLater` and `Continue`, and never sends them.
        Ok(Reply::Done | Reply::RetryLater | Reply::Continue { .. } | Reply::Awaiting(_)) => {
            (StatusCode::NO_CONTENT, None)
        }
        Ok(Reply::Created(path)) => {
            if let Some(path) = path.and_then(|path| HeaderValue::from_str(&path).ok()) {
                set(LOCATION, path);
            }
            (StatusCode::CREATED, None)
        }
        Err(Refusal { status, body, asks_for_login }) => {
            if asks_for_login {
                set(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"RabbitMQ Management\""));
            }
            (status, body.map(|body| whole(&body)))
        }
    };
    if let Some(body) = body {
        set(CONTENT_TYPE, HeaderValue::from_static(kind));
        *response.body_mut() = body;
    }
    *response.status_mut() = status;
    response
}

fn whole(document: &Value) -> ResponseBody {
    ResponseBody::Whole(document.to_string().into())
}
