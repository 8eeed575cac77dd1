//! The forms of HTTP requests that providers get.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_outbound::http::header::{AUTHORIZATION, CONTENT_TYPE};
use posthouse_outbound::http::{Bytes, Request, Uri};

/// Fields in the encoding of forms and queries.
#[derive(Default)]
pub(crate) struct Form(pub(crate) String);

impl Form {
    pub(crate) fn with(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let gap = if self.0.is_empty() { "" } else { "&" };
        self.0.extend([gap, &encode(name), "=", &encode(value)]);
        self
    }

    /// Returns a URL with these fields added to its query.
    pub(crate) fn after(&self, url: &str) -> String {
        format!("{url}{}{}", if url.contains('?') { '&' } else { '?' }, self.0)
    }
}

pub(crate) fn encode(text: impl AsRef<[u8]>) -> String {
    form_urlencoded::byte_serialize(text.as_ref()).collect()
}

/// Returns a GET, or with a form a POST. `login` is sent as a header, unless the URL has one.
pub(crate) fn request(url: &str, form: Option<&Form>, login: Option<&str>) -> Result<Request<Bytes>, String> {
    let uri: Uri = url.parse().map_err(|_| "expected a URL of at most 64 KiB")?;
    let mut request = match form {
        Some(_) => Request::post(uri).header(CONTENT_TYPE, "application/x-www-form-urlencoded"),
        None => Request::get(uri),
    };
    if let Some(login) = login {
        request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(login)));
    }
    let body = form.map(|form| Bytes::from(form.0.clone())).unwrap_or_default();
    request.body(body).map_err(|error| error.to_string())
}
