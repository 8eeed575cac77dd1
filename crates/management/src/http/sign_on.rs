//! Single sign-on for the web console. Its paths are for browsers, and no part of the API:
//!
//! * `oauth/settings` tells the login page whether to offer it.
//! * `oauth/login` gives the browser the secret of a login in a cookie, and sends it to the provider.
//! * `oauth/callback` is where it comes back. It gets a session until its token expires, and is sent to the console.
//!
//! A failure also ends at the console, with a word in the query. The reason is in the log.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::header::{CACHE_CONTROL, HeaderValue, LOCATION, ORIGIN, REFERRER_POLICY, SET_COOKIE};
use hyper::{Method, Response, StatusCode};
use posthouse_auth::providers::Denial;
use posthouse_identity::oidc::Flow;
use posthouse_node::session::logins::Proof;
use posthouse_vhosts::clock::now_ms;
use serde_json::json;

use crate::http::access::{self, Needs};
use crate::http::audit;
use crate::http::request::call::Request;
use crate::http::response::body::ResponseBody;
use crate::http::response::reply::{self, Reply};
use crate::http::sessions::cookie_named;
use crate::http::site::ConsoleSignOn;
use crate::shared::{Shared, blocking};

/// The path below the console's address to which the provider sends a browser back.
pub const CALLBACK: &str = "oauth/callback";

/// Seconds that a user has at the provider.
const LOGIN_TIME_S: u32 = 900;

/// The word for the console, and the reason for the log.
struct Failure(&'static str, String);

impl From<Denial> for Failure {
    fn from(denial: Denial) -> Self {
        Self(if matches!(denial, Denial::Refused(_)) { "refused" } else { "unavailable" }, denial.to_string())
    }
}

/// Answers a request for one of these paths; none for others.
pub(crate) async fn answer(
    shared: &Arc<Shared>,
    request: &Request,
    peer: IpAddr,
) -> Option<Response<ResponseBody>> {
    let step = match &request.path[..] {
        [first, step] if first == "oauth" && request.method == Method::GET => step.as_str(),
        _ => return None,
    };
    let sign_on = shared.facts.sign_on.as_deref();
    if step == "settings" {
        let url = sign_on.map(|sign_on| format!("{}/oauth/login", sign_on.public_url));
        let is_required = sign_on.is_some_and(|sign_on| sign_on.is_required);
        return Some(reply::response(Ok(Reply::Json(json!({"login_url": url, "required": is_required})))));
    }
    let sign_on = sign_on?;
    let outcome = match step {
        "login" => sign_on.begin().await,
        "callback" => Box::pin(sign_on.finish(shared, request, peer)).await,
        _ => return None,
    };
    Some(outcome.unwrap_or_else(|Failure(word, reason)| {
        if step == "callback" {
            audit::note_refused_sign_on(shared, peer, &reason);
        }
        if let Some(times) = sign_on.failures.count(now_ms()) {
            tracing::warn!(%peer, reason, times, "single sign-on failed");
        }
        redirect(&format!("{}/?sign-on={word}", sign_on.public_url), [])
    }))
}

impl ConsoleSignOn {
    async fn begin(&self) -> Result<Response<ResponseBody>, Failure> {
        let flow =
            Flow::begin().ok_or_else(|| Denial::Unavailable("there are no random numbers".to_owned()))?;
        Ok(redirect(&self.provider.login_page(&flow).await?, self.cookie(flow.secret(), LOGIN_TIME_S)))
    }

    async fn finish(
        &self,
        shared: &Arc<Shared>,
        request: &Request,
        peer: IpAddr,
    ) -> Result<Response<ResponseBody>, Failure> {
        let refused = |reason: &str| Failure("refused", reason.to_owned());
        let secret = cookie_named(&request.headers, self.cookie_name());
        let flow = secret.zip(request.query("state")).and_then(|(secret, state)| Flow::resume(secret, state));
        let flow =
            flow.ok_or_else(|| refused("expected the state of a login that this browser has begun"))?;
        let error = request.query("error").unwrap_or("no code");
        let code =
            request.query("code").ok_or_else(|| refused(&format!("the provider says: {error:.100}")))?;
        let token =
            self.provider.finish(shared.broker.authorities(), &flow, (code, request.query("iss"))).await?;
        let user = access::verify(shared, Proof::Token(token), peer).await;
        let user = user.map_err(|_| refused("the access token is refused"))?;
        let no_tag =
            |_| Failure("no-tag", format!("the token of '{}' has no tag for the console", user.user));
        Needs::Management.check(&user).map_err(no_tag)?;
        // A navigation has no `Origin`, by which a session's cookie is made secure.
        let mut headers = request.headers.clone();
        headers.remove(ORIGIN);
        headers.extend(HeaderValue::try_from(&self.public_url).map(|origin| (ORIGIN, origin)));
        let shared = shared.clone();
        let session = blocking(move || shared.sessions.begin(&shared.broker, &user, &headers)).await;
        Ok(redirect(&format!("{}/", self.public_url), session.into_iter().chain(self.cookie("", 0))))
    }

    fn is_secure(&self) -> bool {
        self.public_url.starts_with("https://")
    }

    /// With the prefix, no other host of the domain can give the browser a login of its choice.
    fn cookie_name(&self) -> &'static str {
        if self.is_secure() { "__Host-posthouse-sign-on" } else { "posthouse-sign-on" }
    }

    /// It is `Lax`, because the browser comes back from another site.
    fn cookie(&self, secret: &str, seconds: u32) -> Option<HeaderValue> {
        let (name, secure) = (self.cookie_name(), if self.is_secure() { "; Secure" } else { "" });
        format!("{name}={secret}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}").try_into().ok()
    }
}

fn redirect(url: &str, cookies: impl IntoIterator<Item = HeaderValue>) -> Response<ResponseBody> {
    let mut response = reply::response(Ok(Reply::Done));
    *response.status_mut() = StatusCode::SEE_OTHER;
    let headers = response.headers_mut();
    headers.extend(HeaderValue::try_from(url).map(|url| (LOCATION, url)));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    cookies.into_iter().for_each(|cookie| _ = headers.append(SET_COOKIE, cookie));
    response
}
