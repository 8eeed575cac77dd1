//! A blocking client of the HTTP API.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_client::PATIENCE;
use posthouse_client::uri::Uri;
use posthouse_outbound::http::header::{AUTHORIZATION, CONTENT_TYPE};
use posthouse_outbound::http::{Bytes, HttpClient, Limits, Request, StatusCode};
use posthouse_tls::client::ClientSettings;
use serde_json::Value;
use tokio::runtime::Runtime;

/// The API of one broker, with a user's login. Paths are below `/api/`. No request is sent twice.
pub(crate) struct Api {
    pub(crate) uri: Uri,
    /// The broker's `http.path_prefix`, or empty.
    pub(crate) prefix: String,
    /// How long an answer may take.
    pub(crate) patience: Duration,
    runtime: Runtime,
    client: HttpClient,
}

impl Api {
    /// Reads the files for TLS, but does not connect yet.
    pub(crate) fn new(uri: &Uri, tls: &ClientSettings) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let config = uri.is_secure.then(|| tls.load()).transpose()?;
        let client = HttpClient::with_config(config.map(Ok), None);
        Ok(Self { uri: uri.clone(), prefix: String::new(), patience: PATIENCE, runtime, client })
    }

    /// Gets a document. A refusal is an error.
    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        self.document(self.send("GET", path, Vec::new())?)
    }

    /// Posts a document, and returns the answer. A refusal is an error.
    pub(crate) fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.document(self.send("POST", path, body.to_string().into_bytes())?)
    }

    /// Sends a request, and returns the status and the body of any answer.
    pub(crate) fn send(&self, method: &str, path: &str, body: Vec<u8>) -> Result<(u16, Bytes)> {
        self.send_within(self.patience, method, path, body)
    }

    /// Like [`Self::send`], with another time limit.
    pub(crate) fn send_within(
        &self,
        time: Duration,
        method: &str,
        path: &str,
        body: Vec<u8>,
    ) -> Result<(u16, Bytes)> {
        let login = STANDARD.encode(format!("{}:{}", self.uri.user, self.uri.password));
        let prefix: String =
            self.prefix.split('/').filter(|part| !part.is_empty()).flat_map(|part| ["/", part]).collect();
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{prefix}/api/{path}", super::origin(&self.uri)))
            .header(AUTHORIZATION, format!("Basic {login}"))
            .header(CONTENT_TYPE, "application/json")
            .body(body.into())?;
        // An answer is as long as what the broker lists.
        let answer = self.runtime.block_on(self.client.send(request, Limits { time, bytes: usize::MAX }));
        let answer = answer.with_context(|| self.uri.address())?;
        Ok((answer.status().as_u16(), answer.into_body()))
    }

    /// Describes an answer that is not a success.
    pub(crate) fn refusal(&self, status: u16, body: &[u8]) -> anyhow::Error {
        let value: Value = serde_json::from_slice(body).unwrap_or_default();
        let reason = value["reason"].as_str().or(value["error"].as_str()).unwrap_or_default();
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
        anyhow!("{}: the broker answered {status}: {reason}", self.uri.address())
    }

    fn document(&self, (status, body): (u16, Bytes)) -> Result<Value> {
        match status {
            200..300 => Ok(serde_json::from_slice(&body).unwrap_or_default()),
            _ => Err(self.refusal(status, &body)),
        }
    }
}

/// Leaves out the password.
impl fmt::Debug for Api {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&super::origin(&self.uri))
    }
}
