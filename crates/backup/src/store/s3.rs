//! S3, through the broker's HTTP client.

use std::time::Duration;

use http_body_util::BodyExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{self, HttpConnector, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use posthouse_model::text::files;
use posthouse_outbound::http::{HttpClient, HttpError, Limits, Request};
use posthouse_tls::outgoing::read_password;

use crate::target::{Credentials, S3Settings};

/// A piece needs 50 KB a second. The manifest of 100 TB has about a gigabyte.
const LIMITS: Limits = Limits { time: Duration::from_secs(330), bytes: 1 << 30 };

/// The names in a file, and in the environment in capitals.
const KEY_ID: &str = "aws_access_key_id";
const SECRET: &str = "aws_secret_access_key";
const TOKEN: &str = "aws_session_token";

pub(super) fn open(bucket: &str, settings: &S3Settings) -> Result<AmazonS3, String> {
    let mut builder = match &settings.credentials {
        Credentials::Instance => AmazonS3Builder::from_env(),
        Credentials::Environment => with_login(|name| std::env::var(name.to_uppercase()).ok()).ok_or(
            "expected AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment, or the setting s3.credentials",
        )?,
        Credentials::File(path) => {
            let (bytes, shown) = (read_password(path)?, path.display());
            let text = files::decode(&bytes).map_err(|problem| format!("{shown}: {problem}"))?;
            with_login(|name| in_profile(&text, name)).ok_or(format!("{shown}: expected {KEY_ID} and {SECRET}"))?
        }
    };
    if let Some(endpoint) = &settings.endpoint {
        builder = builder.with_endpoint(endpoint).with_allow_http(endpoint.starts_with("http://"));
    }
    let backoff = BackoffConfig { init_backoff: Duration::from_millis(200), ..BackoffConfig::default() };
    let client = HttpClient::new(&settings.tls()).map_err(|error| format!("s3.ca_file: {error}"))?;
    let builder = builder.with_bucket_name(bucket).with_region(&settings.region);
    // Not every server that speaks S3 deletes in bulk.
    let builder = builder.with_http_connector(Client(client)).with_disable_bulk_delete(true);
    let builder = builder.with_retry(RetryConfig { backoff, max_retries: 6, retry_timeout: 2 * LIMITS.time });
    builder.build().map_err(|error| error.to_string())
}

/// A builder without a login would ask the cloud's metadata address.
fn with_login(find: impl Fn(&str) -> Option<String>) -> Option<AmazonS3Builder> {
    let find = |name| find(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
    let builder =
        AmazonS3Builder::new().with_access_key_id(find(KEY_ID)?).with_secret_access_key(find(SECRET)?);
    Some(find(TOKEN).into_iter().fold(builder, AmazonS3Builder::with_token))
}

/// Finds a value in the profile `default` of a file, or else in its first one.
fn in_profile(text: &str, name: &str) -> Option<String> {
    let lines = || text.lines().map(str::trim);
    let title =
        lines().position(|line| line == "[default]").or(lines().position(|line| line.starts_with('[')));
    let profile = lines().skip(title.map_or(0, |title| title + 1)).take_while(|line| !line.starts_with('['));
    let mut pairs = profile.filter_map(|line| line.split_once('='));
    pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.to_owned())
}

/// Shortens an error with the body of an answer to its code and message. The rest may quote the request's headers.
pub(super) fn brief(error: &str) -> String {
    let element = |name: &str| Some(error.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    match element("Code") {
        Some(code) => format!("{code}: {}", element("Message").unwrap_or_default()),
        None => error.split(['\n', '<']).next().unwrap_or_default().chars().take(300).collect(),
    }
}

#[derive(Clone, Debug)]
struct Client(HttpClient);

impl HttpConnector for Client {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<client::HttpClient> {
        Ok(client::HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, client::HttpError> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        self.0.send(request, LIMITS).await.map(|answer| answer.map(Into::into)).map_err(|error| {
            let kind = match error {
                HttpError::Connect(_) => HttpErrorKind::Connect,
                HttpError::Lost(_) => HttpErrorKind::Interrupted,
                HttpError::TimedOut(_) => HttpErrorKind::Timeout,
                HttpError::TooLong(_) => HttpErrorKind::Decode,
            };
            client::HttpError::new(kind, error)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_comes_from_one_profile() {
        let file =
            "[ci]\r\naws_session_token = t\r\n\r\n[default]\r\n AWS_ACCESS_KEY_ID=a=\r\n[other]\r\nx = 1";
        assert_eq!([KEY_ID, TOKEN, "x"].map(|name| in_profile(file, name)), [Some("a=".into()), None, None]);
        assert!(with_login(|name| (name == KEY_ID).then(|| "a".into())).is_none());
    }

    #[test]
    fn errors_quote_no_headers() {
        let body =
            "403: <Error><Code>Denied</Code><Message>No.</Message><Request>token:s3cret</Request></Error>";
        assert_eq!(brief(body), "Denied: No.");
    }
}
