//! The one HTTP client. It keeps connections for later requests, and follows no redirect. It takes no proxy from the
//! environment.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
pub use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
pub use hyper::{Method, Request, Response, StatusCode, Uri, header};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use posthouse_model::text::percent;
use posthouse_tls::ClientConfig;
use posthouse_tls::outgoing::OutgoingTls;
use posthouse_tls::server::TlsError;
use tokio::time::timeout;

use crate::dialing::Dialer;
use crate::proxy::Proxy;

/// How long an unused connection is kept. Most servers close theirs after five seconds or later.
const IDLE_TIME: Duration = Duration::from_secs(4);

/// The most memory that is taken for a body on the server's word alone.
const RESERVED_BYTES_MAX: u64 = 16 << 20;

const AGENT: HeaderValue = HeaderValue::from_static(concat!("posthouse/", env!("CARGO_PKG_VERSION")));

/// A client. Clones share their connections, which live on the runtime of their first request.
#[derive(Clone, Debug)]
pub struct HttpClient {
    client: Client<Dialer, Full<Bytes>>,
    proxy_login: Option<HeaderValue>,
}

/// How much a caller accepts of an answer.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// From the call to the last byte of the answer.
    pub time: Duration,
    /// Bytes of its body.
    pub bytes: usize,
}

/// Why there is no answer. No text has the URL, which may hold a secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HttpError {
    /// The request was not sent.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The server may have carried it out.
    #[error("the connection failed: {0}")]
    Lost(String),
    /// The same.
    #[error("no answer within {0:?}")]
    TimedOut(Duration),
    /// The server has answered with more bytes than these.
    #[error("expected an answer of at most {0} bytes, got more")]
    TooLong(usize),
}

impl HttpClient {
    /// Creates a client that trusts the system's authorities, unless the files name others.
    ///
    /// # Errors
    /// One of the files is missing or damaged.
    pub fn new(tls: &OutgoingTls) -> Result<Self, TlsError> {
        Self::with_proxy(tls, None)
    }

    /// As [`Self::new`], for a client that sends all requests through a proxy.
    ///
    /// # Errors
    /// One of the files is missing or damaged.
    pub fn with_proxy(tls: &OutgoingTls, proxy: Option<Proxy>) -> Result<Self, TlsError> {
        let config = (*tls != OutgoingTls::default()).then(|| tls.load()).transpose()?;
        Ok(Self::with_config(config.map(Ok), proxy))
    }

    /// Creates a client with a finished configuration of TLS; without one it trusts the system's authorities. An error
    /// in its place fails the requests that need TLS.
    pub fn with_config(config: Option<Result<Arc<ClientConfig>, String>>, proxy: Option<Proxy>) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIME);
        let proxy_login = proxy.as_ref().and_then(|proxy| proxy.login.clone());
        Self { client: builder.build(Dialer::new(config, proxy)), proxy_login }
    }

    /// Sends a request with an absolute URL, and returns the answer whatever its status. A login in the URL is sent by
    /// basic authentication.
    ///
    /// # Errors
    /// There is no complete answer within the limits.
    pub fn send(
        &self,
        request: Request<Bytes>,
        limits: Limits,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + '_>> {
        // Boxed, so that hyper's client is compiled in this crate and not in each of its users.
        Box::pin(self.exchange(request, limits))
    }

    async fn exchange(
        &self,
        mut request: Request<Bytes>,
        limits: Limits,
    ) -> Result<Response<Bytes>, HttpError> {
        request.headers_mut().entry(USER_AGENT).or_insert(AGENT);
        let login = take_login(request.uri_mut()).map_err(|error| HttpError::Connect(error.to_string()))?;
        if let Some(login) = login {
            request.headers_mut().insert(AUTHORIZATION, login);
        }
        // Through a tunnel the header would reach the server.
        if let Some(login) = self.proxy_login.as_ref().filter(|_| request.uri().scheme_str() == Some("http"))
        {
            request.headers_mut().insert(PROXY_AUTHORIZATION, login.clone());
        }
        let exchange = async {
            let answer = self.client.request(request.map(Full::new)).await.map_err(|error| {
                match error.is_connect() {
                    true => HttpError::Connect(cause(&error)),
                    false => HttpError::Lost(cause(&error)),
                }
            })?;
            let (head, body) = answer.into_parts();
            Ok(Response::from_parts(head, read_body(body, limits.bytes).await?))
        };
        timeout(limits.time, exchange).await.unwrap_or(Err(HttpError::TimedOut(limits.time)))
    }

    /// Like [`Self::send`], for a request that does no harm twice. It is sent again if its connection fails, because
    /// the server may just have closed one that was kept.
    ///
    /// # Errors
    /// As for [`Self::send`].
    pub async fn send_repeatable(
        &self,
        request: Request<Bytes>,
        limits: Limits,
    ) -> Result<Response<Bytes>, HttpError> {
        match self.send(request.clone(), limits).await {
            Err(HttpError::Lost(_)) => self.send(request, limits).await,
            answer => answer,
        }
    }
}

/// Copies each piece as it arrives, so that the connection reuses one buffer and the body is in memory only once.
async fn read_body(mut body: Incoming, most: usize) -> Result<Bytes, HttpError> {
    let mut bytes = Vec::with_capacity(most.min(body.size_hint().lower().min(RESERVED_BYTES_MAX) as usize));
    while let Some(frame) = body.frame().await {
        let piece = frame.map_err(|error| HttpError::Lost(cause(&error)))?.into_data().unwrap_or_default();
        if piece.len() > most - bytes.len() {
            return Err(HttpError::TooLong(most));
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes.into())
}

/// Moves the login of a URL into a header. The library would not send it, but would log it as a part of the host.
pub(crate) fn take_login(uri: &mut Uri) -> hyper::http::Result<Option<HeaderValue>> {
    let Some((login, host)) = uri.authority().and_then(|all| all.as_str().rsplit_once('@')) else {
        return Ok(None);
    };
    let mut login =
        HeaderValue::try_from(format!("Basic {}", STANDARD.encode(percent::decode(login).bytes)))?;
    login.set_sensitive(true);
    let mut parts = uri.clone().into_parts();
    parts.authority = Some(host.parse()?);
    *uri = Uri::from_parts(parts)?;
    Ok(Some(login))
}

/// Returns the innermost error. The others only say in which layer it has happened.
pub(crate) fn cause(error: &(dyn Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error).to_string()
}
