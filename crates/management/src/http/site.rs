//! The API as a web site: the path under which it is served, and the pages of other sites that may call it (CORS).

use hyper::Uri;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, HeaderMap,
    HeaderValue, VARY,
};
use posthouse_identity::oidc::SignOn;
use posthouse_node::monitoring::tally::LogRateLimiter;

use super::restrictions::Restrictions;

/// Settings of the API's listeners.
#[derive(Clone, Debug, Default)]
pub struct Site {
    /// What all paths begin with: empty, or with a slash at its beginning and none at its end.
    pub path_prefix: String,
    /// Origins of pages that may call the API, or `*` for all.
    pub cors_origins: Vec<String>,
    /// What the settings forbid.
    pub restrictions: Restrictions,
}

impl Site {
    /// Removes the prefix from a request's target. Returns whether it had it.
    pub(crate) fn strip_prefix(&self, uri: &mut Uri) -> bool {
        if self.path_prefix.is_empty() {
            return true;
        }
        let below = uri.path_and_query().and_then(|target| target.as_str().strip_prefix(&self.path_prefix));
        let below = below.filter(|below| below.starts_with('/')).and_then(|below| below.parse().ok());
        below.map(|below| *uri = below).is_some()
    }

    /// Returns where a request without the prefix is sent, if it is for the console. The console's addresses are
    /// relative, so its own must end with a slash.
    pub(crate) fn redirection(&self, path: &str) -> Option<HeaderValue> {
        let console = HeaderValue::try_from(format!("{}/", self.path_prefix)).ok();
        console.filter(|_| path == "/" || path == self.path_prefix)
    }

    /// Whether pages of this origin may call the API.
    fn allows(&self, origin: &HeaderValue) -> bool {
        self.names(origin) || self.cors_origins.iter().any(|allowed| allowed == "*")
    }

    /// Whether such pages may also use a login that the browser remembers.
    pub(crate) fn names(&self, origin: &HeaderValue) -> bool {
        self.cors_origins.iter().any(|allowed| allowed.as_bytes().eq_ignore_ascii_case(origin.as_bytes()))
    }

    /// Lets the page of a request's origin read the response, if it may.
    pub(crate) fn share(&self, origin: Option<HeaderValue>, response: &mut HeaderMap) {
        if !self.cors_origins.is_empty() {
            response.append(VARY, HeaderValue::from_static("origin"));
        }
        let Some(origin) = origin.filter(|origin| self.allows(origin)) else { return };
        // Under `*` a page must bring a login of its own, and cannot use one that the browser remembers.
        if self.names(&origin) {
            response.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        response.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("location"));
    }
}

/// Single sign-on of the site's console.
#[derive(Debug)]
pub struct ConsoleSignOn {
    pub(super) provider: SignOn,
    pub(super) public_url: String,
    /// Whether the console refuses passwords.
    pub(super) is_required: bool,
    pub(super) failures: LogRateLimiter,
}

impl ConsoleSignOn {
    /// `public_url` is the console's address in browsers, without a slash at its end.
    pub fn new(provider: SignOn, public_url: String, is_required: bool) -> Self {
        Self { provider, public_url, is_required, failures: LogRateLimiter::default() }
    }
}
