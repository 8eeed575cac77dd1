//! Signs, sends and repeats the requests to S3.
//!
//! `object_store` could do all three. But it cannot sign `Content-MD5`, the one checksum that satisfies Object Lock and
//! that other servers than Amazon's accept too. Nor does it repeat after `RequestTimeout`, tell an outage from a wrong
//! address, or say that it is waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{self, HttpConnector, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use posthouse_model::backoff::Backoff;
use posthouse_outbound::http::header::HeaderValue;
use posthouse_outbound::http::{Bytes, HttpClient, HttpError, Limits, Method, Request, Response};
use posthouse_outbound::jitter::with_jitter;

use super::s3::{brief, element};
use super::{Delays, cause};
use crate::Purpose;

/// How long a request is repeated after its first failure.
const RETRY_TIME: Duration = Duration::from_secs(300);

/// The same for streams.
const BRIEF_RETRY_TIME: Duration = Duration::from_secs(1);

/// How long it is tried while the server has never answered, as with a mistyped address.
const FIRST_CONTACT_TIME: Duration = Duration::from_secs(5);

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200)..=Duration::from_secs(10));

/// The time for one attempt is this, and that of its bytes at the lowest rate.
const ANSWER_TIME: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: u64 = 50_000;

/// The manifest of 100 TB has about a gigabyte.
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// Without a specific type, SeaweedFS compresses what looks like text, and then unpacks 8 MiB for each range of it.
const TIERED_TYPE: &str = "application/vnd.posthouse.stream";

type Result<T> = std::result::Result<T, client::HttpError>;

/// The client of a bucket. A caller ends the attempts early by dropping the future.
#[derive(Clone, Debug)]
pub(super) struct Bucket {
    pub(super) client: HttpClient,
    pub(super) has_proxy: bool,
    pub(super) credentials: AwsCredentialProvider,
    pub(super) region: String,
    pub(super) purpose: Purpose,
    pub(super) delays: Arc<Delays>,
    pub(super) contact: Arc<Contact>,
}

/// What earlier requests have shown.
#[derive(Debug, Default)]
pub(super) struct Contact {
    has_answered: AtomicBool,
    /// Nothing is repeated until the next success. A verification would otherwise wait anew for each object.
    is_given_up: AtomicBool,
}

impl Bucket {
    async fn attempt(&self, request: &Request<Bytes>) -> Result<Response<Bytes>> {
        let login = self.credentials.get_credential().await;
        let login = login.map_err(|error| client::HttpError::new(HttpErrorKind::Connect, error))?;
        let mut signed: HttpRequest = request.clone().map(Into::into);
        AwsAuthorizer::new(&login, "s3", &self.region).try_authorize(&mut signed, None).map_err(invalid)?;
        let may_be_piece = request.method() == Method::GET
            && request.uri().query().is_none()
            && self.contact.has_answered.load(Ordering::Relaxed);
        let bytes = if may_be_piece { crate::PIECE_BYTES } else { request.body().len() as u64 };
        let answer = send(&self.client, signed.map(|_| request.body().clone()), bytes).await?;
        // A proxy answers with an error of its own for a host that does not exist.
        if !self.has_proxy || answer.status().is_success() || element(&text(&answer), "Code").is_some() {
            self.contact.has_answered.store(true, Ordering::Relaxed);
        }
        Ok(answer)
    }

    async fn repeat(&self, request: &Request<Bytes>) -> Result<Response<Bytes>> {
        let Contact { has_answered, is_given_up } = &*self.contact;
        let (began, mut first_failure, mut backoff) = (Instant::now(), None::<Instant>, BACKOFF);
        loop {
            let result = self.attempt(request).await;
            let Some(problem) = transient_problem(&result) else {
                is_given_up.store(false, Ordering::Relaxed);
                if first_failure.is_some() {
                    self.delays.report(None);
                }
                return result;
            };
            let failing_for = first_failure.get_or_insert_with(Instant::now).elapsed();
            let is_outage = has_answered.load(Ordering::Relaxed);
            let is_late = match self.purpose {
                Purpose::Streams => failing_for > BRIEF_RETRY_TIME || began.elapsed() > ANSWER_TIME,
                Purpose::Backups if is_outage => failing_for > RETRY_TIME,
                Purpose::Backups => began.elapsed() > FIRST_CONTACT_TIME,
            };
            if is_late || is_given_up.load(Ordering::Relaxed) {
                is_given_up.store(true, Ordering::Relaxed);
                return result;
            }
            if is_outage {
                self.delays.report(Some(format!("retrying a request to S3: {problem}")));
            }
            tokio::time::sleep(with_jitter(backoff.next_pause())).await;
        }
    }
}

/// Describes a failure that may pass.
fn transient_problem(result: &Result<Response<Bytes>>) -> Option<String> {
    let answer = match result {
        Err(error) if matches!(error.kind(), HttpErrorKind::InvalidRequest | HttpErrorKind::Decode) => {
            return None;
        }
        Err(error) => return Some(cause(error)),
        Ok(answer) if answer.status().is_success() => return None,
        Ok(answer) => answer,
    };
    let (status, body) = (answer.status(), text(answer));
    let code = element(&body, "Code");
    let is_transient = matches!(status.as_u16(), 408 | 429 | 500 | 502..=504)
        || matches!(code, Some("RequestTimeout" | "OperationAborted" | "BadDigest"))
        || code.is_some_and(|code| code.contains("Throttl"));
    is_transient.then(|| if code.is_some() { brief(&body) } else { status.to_string() })
}

fn text(answer: &Response<Bytes>) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(answer.body())
}

#[async_trait::async_trait]
impl HttpService for Bucket {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse> {
        let mut request = collect(request).await?;
        if request.method() == Method::PUT {
            let checksum =
                HeaderValue::try_from(STANDARD.encode(Md5::digest(request.body()))).map_err(invalid)?;
            request.headers_mut().insert("content-md5", checksum);
            if matches!(self.purpose, Purpose::Streams) {
                request.headers_mut().insert("content-type", HeaderValue::from_static(TIERED_TYPE));
            }
        }
        Ok(self.repeat(&request).await?.map(Into::into))
    }
}

/// The client that fetches the credentials of a role.
#[derive(Clone, Debug)]
pub(super) struct Roles {
    /// For the token service, which is reached like S3.
    pub(super) https: HttpClient,
    /// For the metadata address. A proxy would see the credentials, or answer with those of its own machine.
    pub(super) http: HttpClient,
}

#[async_trait::async_trait]
impl HttpService for Roles {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse> {
        let client = if request.uri().scheme_str() == Some("https") { &self.https } else { &self.http };
        Ok(send(client, collect(request).await?, 0).await?.map(Into::into))
    }
}

/// Hands a client to `object_store`.
#[derive(Debug)]
pub(super) struct Connector<S>(pub(super) S);

impl<S: HttpService + Clone> HttpConnector for Connector<S> {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<client::HttpClient> {
        Ok(client::HttpClient::new(self.0.clone()))
    }
}

async fn collect(request: HttpRequest) -> Result<Request<Bytes>> {
    let (head, body) = request.into_parts();
    Ok(Request::from_parts(head, body.collect().await?.to_bytes()))
}

/// Sends a request once, with the time for so many bytes.
async fn send(client: &HttpClient, request: Request<Bytes>, bytes: u64) -> Result<Response<Bytes>> {
    let time = ANSWER_TIME + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
    client.send(request, Limits { time, bytes: ANSWER_BYTES_MAX }).await.map_err(|error| {
        let kind = match error {
            HttpError::Connect(_) => HttpErrorKind::Connect,
            HttpError::Lost(_) => HttpErrorKind::Interrupted,
            HttpError::TimedOut(_) => HttpErrorKind::Timeout,
            HttpError::TooLong(_) => HttpErrorKind::Decode,
        };
        client::HttpError::new(kind, error)
    })
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> client::HttpError {
    client::HttpError::new(HttpErrorKind::InvalidRequest, error)
}
