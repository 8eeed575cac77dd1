//! One API call: the request as handlers see it.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, ORIGIN};
use hyper::{Method, Uri};
use posthouse_admin::messages::import_lines::Imported;
use posthouse_admin::topics::action::kafka_client;
use posthouse_auth::authorities::Identity;
use posthouse_auth::grant::Grant;
use posthouse_auth::permissions::Access;
use posthouse_auth::providers::Backend;
use posthouse_model::text::json::{self, JsonError};
use posthouse_model::text::{nearest, percent};
use posthouse_node::broker::Broker;
use posthouse_node::session::client::Client;
use posthouse_runtime::Parts;
use posthouse_vhosts::connection::info::ConnectionInfo;
use posthouse_vhosts::connection::protocol::Protocol;
use posthouse_vhosts::vhost::VirtualHost;
use serde_json::{Map, Value};

use crate::cluster::reach::Form;
use crate::http::access::Needs;
use crate::http::login::{Login, LoginCheck};
use crate::http::response::reply::Refusal;
use crate::http::route::Route;
use crate::http::route::field::Field;
use crate::http::sessions::CONSOLE;
use crate::shared::Shared;

/// The name that stands for the default exchange in paths.
const DEFAULT_EXCHANGE: &str = "amq.default";

/// A request without its body.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
    /// The parts of the path between its slashes, decoded.
    pub(crate) path: Vec<String>,
    query: Vec<(String, String)>,
    /// Whether path and query decode to UTF-8. Otherwise different names would be read as the same one.
    pub(crate) is_utf8: bool,
    /// The matching route, once it is resolved.
    pub(crate) route: Option<&'static Route>,
    pub(crate) uri: Uri,
    pub(crate) form: Form,
    /// Whether another node of the cluster has the client.
    pub(crate) is_from_peer: bool,
    /// None on routes that need none, and if another node has the client.
    pub(crate) login: Option<Login>,
    /// The client's address; none if another node has the client.
    pub(crate) address: Option<IpAddr>,
}

impl Request {
    pub(crate) fn new(method: Method, uri: &Uri, headers: HeaderMap) -> Self {
        // An empty segment inside a path is a name: some programs use it for the default exchange.
        let path = Some(uri.path().trim_matches('/')).filter(|path| !path.is_empty());
        let path = path.into_iter().flat_map(|path| path.split('/'));
        let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        let query = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let decode = |text: &str| decode(&text.replace('+', " "));
            (decode(name), decode(value))
        });
        let target = uri.path_and_query().map_or("", |target| target.as_str());
        let is_utf8 = str::from_utf8(&percent::decode(target).bytes).is_ok();
        Self {
            method,
            headers,
            path: path.map(decode).collect(),
            query: query.collect(),
            is_utf8,
            route: None,
            uri: uri.clone(),
            form: Form::Final,
            is_from_peer: false,
            login: None,
            address: None,
        }
    }

    /// Returns a parameter of the query.
    pub(crate) fn query(&self, name: &str) -> Option<&str> {
        self.queries(name).next()
    }

    /// Returns all values of a parameter of the query.
    pub(crate) fn queries(&self, name: &str) -> impl Iterator<Item = &str> {
        let is_known = |route: &Route| route.parameters().any(|parameter| parameter.name == name);
        debug_assert!(self.route.is_none_or(is_known), "{name} is missing in the query of {:?}", self.route);
        self.query.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns whether a parameter of the query is `true`.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.query(name) == Some("true")
    }

    /// Returns a flag of the query that prevents a deletion. A mistyped value must not count as `false`.
    pub(crate) fn guard(&self, name: &str) -> Result<bool, Refusal> {
        let Some(given) = self.query(name) else { return Ok(false) };
        let invalid = |_| Refusal::bad_request(format!("expected {name} to be true or false, got {given:?}"));
        given.to_ascii_lowercase().parse().map_err(invalid)
    }

    /// Refuses parameters that the route does not take, where a misspelt one would widen the answer unnoticed.
    pub(crate) fn refuse_unknown_query(&self) -> Result<(), Refusal> {
        let known: Vec<_> =
            self.route.iter().flat_map(|route| route.parameters()).map(|field| field.name).collect();
        refuse_unknown(&self.query.iter().map(|(name, _)| (name.clone(), Value::Null)).collect(), &known)
    }

    /// Whether the query, or the body of a `DELETE`, asks for a dry run in any spelling.
    pub(crate) fn asks_for_dry_run(&self, payload: &[u8]) -> bool {
        let is_flag = |name: &str| name.replace(['_', '-'], "").eq_ignore_ascii_case("dryrun");
        let in_body = || {
            matches!(json::parse(payload), Ok(Value::Object(body))
                if body.iter().any(|(name, value)| is_flag(name) && *value != false))
        };
        self.query.iter().any(|(name, value)| is_flag(name) && !value.eq_ignore_ascii_case("false"))
            || self.method == "DELETE" && in_body()
    }

    /// Returns the first of these parameters that the query has, whether or not the route takes it.
    pub(crate) fn any_of(&self, names: &[&str]) -> Option<&str> {
        self.query.iter().map(|(name, _)| name.as_str()).find(|name| names.contains(name))
    }
}

/// Decodes `%XX` sequences; invalid ones stay as they are.
pub(crate) fn decode(text: &str) -> String {
    String::from_utf8_lossy(&percent::decode(text).bytes).into_owned()
}

pub(crate) struct Call<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) request: &'a Request,
    pub(crate) payload: &'a [u8],
    /// The result of the lines before `payload`, for [`crate::http::route::Verb::Import`].
    pub(crate) before: &'a Imported,
    /// When the request was read.
    pub(crate) since: Instant,
    /// The user; `None` on routes that need no login.
    pub(crate) caller: Option<&'a Arc<Identity>>,
    /// Values of the route's variable parts.
    pub(crate) parts: Vec<&'a str>,
    /// Set once a virtual host is hidden only because the user's identity provider has not answered.
    pub(crate) is_undecided: AtomicBool,
}

impl<'a> Call<'a> {
    /// Returns the broker.
    pub(crate) fn broker(&self) -> &'a Arc<Broker> {
        &self.shared.broker
    }

    pub(crate) fn parts(&self) -> &'a Parts {
        &self.shared.facts.parts
    }

    /// Returns the name of the user.
    pub(crate) fn user(&self) -> &'a str {
        self.caller.map_or("", |caller| caller.user.as_str())
    }

    /// Returns the login of a user whom the broker does not store.
    pub(crate) fn grant(&self) -> Option<&'a Grant> {
        self.caller?.grant.as_deref()
    }

    /// Returns the name of the user, if the broker stores it; an empty one otherwise. Another backend's user has
    /// nothing of a stored one with the same name.
    pub(crate) fn stored_user(&self) -> &'a str {
        if self.grant().is_some() { "" } else { self.user() }
    }

    /// Returns a variable part of the path.
    pub(crate) fn part(&self, place: usize) -> &'a str {
        self.parts.get(place).copied().unwrap_or_default()
    }

    /// Returns the exchange that a variable part names.
    pub(crate) fn exchange(&self, place: usize) -> &'a str {
        Some(self.part(place)).filter(|name| *name != DEFAULT_EXCHANGE).unwrap_or_default()
    }

    /// Returns the virtual host that the first variable part names, or "not found" if the user may not see it.
    pub(crate) fn vhost(&self) -> Result<Arc<VirtualHost>, Refusal> {
        self.visible_vhost(self.part(0))
    }

    /// Returns the named virtual host, or "not found" if the user may not see it.
    pub(crate) fn visible_vhost(&self, name: &str) -> Result<Arc<VirtualHost>, Refusal> {
        let vhost = self.broker().vhost(name).map_err(|_| Refusal::not_found())?;
        if self.sees(name) { Ok(vhost) } else { Err(Refusal::not_found()) }
    }

    /// Returns the virtual hosts that the call is about: the one that the first variable part names, or all that the
    /// user may see.
    pub(crate) fn vhosts(&self) -> Result<Vec<Arc<VirtualHost>>, Refusal> {
        self.vhosts_at(0)
    }

    /// Works like [`Self::vhosts`] for the variable part at `place`.
    pub(crate) fn vhosts_at(&self, place: usize) -> Result<Vec<Arc<VirtualHost>>, Refusal> {
        match self.parts.get(place) {
            Some(name) => Ok(vec![self.visible_vhost(name)?]),
            None => Ok(self
                .broker()
                .vhosts()
                .list()
                .into_iter()
                .filter(|vhost| self.sees(vhost.name()))
                .collect()),
        }
    }

    /// Returns whether the user may do everything.
    pub(crate) fn is_administrator(&self) -> bool {
        self.caller.is_some_and(|caller| caller.has_tag("administrator"))
    }

    /// Returns whether the user may see everything.
    pub(crate) fn sees_all(&self) -> bool {
        self.is_administrator() || self.caller.is_some_and(|caller| caller.has_tag("monitoring"))
    }

    /// Returns the backend of the user.
    pub(crate) fn backend(&self) -> Backend {
        self.caller.map(|caller| caller.backend()).unwrap_or_default()
    }

    /// Returns whether the caller is this user, and not a namesake of another backend.
    pub(crate) fn is_user(&self, user: &str, backend: Backend) -> bool {
        self.caller.is_some_and(|caller| *caller.user == *user && caller.backend() == backend)
    }

    /// Returns whether the user may see the connections of this user.
    pub(crate) fn sees_user(&self, user: &str, backend: Backend) -> bool {
        self.sees_all() || self.is_user(user, backend)
    }

    /// Refuses a call about another name than the caller's, unless the caller has one of these tags.
    pub(crate) fn check_self_or(&self, needs: Needs, user: &str) -> Result<(), Refusal> {
        let caller = self.caller.ok_or_else(Refusal::no_login)?;
        if *caller.user == *user { Ok(()) } else { needs.check(caller) }
    }

    /// Returns a check that the login of the call still holds, for what outlasts its handler.
    pub(crate) fn login_check(&self) -> LoginCheck {
        let (broker, login) = (self.broker().clone(), self.request.login.clone());
        Box::new(move || login.as_ref().map_or(Ok(()), |login| login.check(broker.authorities())))
    }

    /// Returns whether the user may see the objects of a virtual host.
    pub(crate) fn sees(&self, vhost: &str) -> bool {
        self.sees_all() || self.caller.is_some_and(|caller| self.access_of(caller, vhost).is_ok())
    }

    fn access_of(&self, caller: &Identity, vhost: &str) -> Result<Access, Refusal> {
        let authorities = self.broker().authorities();
        Ok(authorities.access_of(caller, vhost).inspect_err(|_| {
            self.is_undecided.fetch_or(authorities.is_undecided(caller, vhost), Ordering::Relaxed);
        })?)
    }

    /// Passes an answer on, unless it may leave out what the user is allowed to see.
    pub(crate) fn if_decided<T>(&self, answer: Result<T, Refusal>) -> Result<T, Refusal> {
        match self.is_undecided.load(Ordering::Relaxed) {
            true => Err(Refusal::unavailable("the identity provider does not answer")),
            false => answer,
        }
    }

    /// Returns the user's permissions in a virtual host.
    pub(crate) fn access(&self, vhost: &VirtualHost) -> Result<Access, Refusal> {
        self.access_of(self.caller.ok_or_else(Refusal::no_login)?, vhost.name())
    }

    /// Returns the user as a client of a virtual host.
    pub(crate) fn client(&self, vhost: &Arc<VirtualHost>) -> Result<Client, Refusal> {
        let caller = self.caller.ok_or_else(Refusal::no_login)?;
        let (broker, access) = (self.broker(), self.access(vhost)?);
        let id = broker.connections().next_id();
        let info = ConnectionInfo::of(caller, id, "HTTP API".to_owned(), Protocol::default(), vhost.name());
        Ok(Client::new(broker.clone(), caller.clone(), vhost.clone(), access, Arc::new(info)))
    }

    /// Works like [`Self::client`], with all that ACLs allow a client of Kafka's protocol.
    pub(crate) fn kafka_client(&self, vhost: &Arc<VirtualHost>) -> Result<Client, Refusal> {
        let caller = self.caller.ok_or_else(Refusal::no_login)?;
        Ok(kafka_client(self.broker(), vhost, (caller, self.access(vhost)?), None))
    }

    /// Parses the body as a JSON object with the fields that the route requires. An empty body counts as `{}`.
    pub(crate) fn body(&self) -> Result<Map<String, Value>, Refusal> {
        let expected = self.request.route.map(|route| route.body).unwrap_or_default();
        if let Some((name, _)) = self.request.query.first().filter(|_| expected.is_exact) {
            return Err(Refusal::bad_request(format!("expected {name:?} in the body, not in the query")));
        }
        let body = self.any_body(expected.is_own)?;
        let is_missing =
            |field: &&Field| field.is_required && body.get(field.name).is_none_or(Value::is_null);
        let missing = expected.fields.iter().filter(is_missing);
        if let Some(Field { name, about, .. }) = missing.clone().next().filter(|_| expected.is_own) {
            return Err(Refusal::bad_request(format!("expected the field {name:?} ({about}), got none")));
        }
        let missing: Vec<_> = missing.map(|field| format!("{{key_missing,{}}}", field.name)).collect();
        if !missing.is_empty() {
            return Err(Refusal::bad_request(format!("[{}]", missing.join(","))));
        }
        if expected.is_exact {
            let known: Vec<_> = expected.fields.iter().map(|field| field.name).collect();
            refuse_unknown(&body, &known)?;
        }
        Ok(body)
    }

    fn any_body(&self, explains: bool) -> Result<Map<String, Value>, Refusal> {
        if matches!(self.payload.trim_ascii(), b"" | b"null") {
            return Ok(Map::new());
        }
        self.expect_json()?;
        let got = match json::parse(self.payload) {
            Ok(Value::Object(body)) => return Ok(body),
            Err(limit @ JsonError::TooMany { .. }) => return Err(limit.into()),
            _ if !explains => return Err(Refusal::bad_request("not_json")),
            Ok(Value::Array(_)) => "a list".to_owned(),
            Ok(_) => "a single value".to_owned(),
            Err(problem) => problem.to_string(),
        };
        Err(Refusal::bad_request(format!("expected the body to be a JSON object, got {got}")))
    }

    /// Refuses a browser's request from a page of another site, unless that is named in `http.cors_allow_origins`.
    pub(crate) fn refuse_other_site(&self) -> Result<(), Refusal> {
        let headers = &self.request.headers;
        let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
        let host = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, host)| host);
        // A proxy may have changed `Host`. Only a page that passes the browser's own check can add a header.
        let is_own = headers.contains_key(CONSOLE)
            || headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin")
            || headers.get(HOST).zip(host).is_some_and(|(asked, host)| asked == host);
        match is_own || self.shared.facts.site.names(origin) {
            true => Ok(()),
            false => Err(Refusal::not_allowed("expected a request of the same site")),
        }
    }

    /// Refuses a browser's body that is not JSON, which a cross-site page could make it send. Programs may name any
    /// content type, as with RabbitMQ; a browser is known by its report of the request's origin.
    pub(crate) fn expect_json(&self) -> Result<(), Refusal> {
        let given = self.request.headers.get(CONTENT_TYPE).and_then(|given| given.to_str().ok());
        let given = given.unwrap_or("none");
        let essence = given.split(';').next().unwrap_or_default().trim();
        match essence.eq_ignore_ascii_case("application/json") || !self.request.headers.contains_key(ORIGIN) {
            true => Ok(()),
            false => Err(Refusal::wrong_type(given)),
        }
    }
}

impl From<JsonError> for Refusal {
    fn from(problem: JsonError) -> Self {
        Self::bad_request(problem.to_string())
    }
}

/// Refuses an object with fields other than `fields`.
pub(crate) fn refuse_unknown(object: &Map<String, Value>, fields: &[&str]) -> Result<(), Refusal> {
    let Some(unknown) = object.keys().find(|field| !fields.contains(&field.as_str())) else { return Ok(()) };
    let all = || format!("there are {}", fields.join(", "));
    let meant =
        nearest::meant(unknown, fields.iter()).map_or_else(all, |meant| format!("the nearest is {meant:?}"));
    Err(Refusal::bad_request(format!("there is no field {unknown:?}; {meant}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_and_query_are_decoded() {
        let uri: Uri = "/api/queues/%2F/a%20b%2fc+d?name=x+y%26&flag&page=1".parse().unwrap();
        let request = Request::new(Method::GET, &uri, HeaderMap::new());
        assert_eq!(request.path, ["api", "queues", "/", "a b/c+d"]);
        let path = |uri: &str| Request::new(Method::GET, &uri.parse().unwrap(), HeaderMap::new()).path;
        assert_eq!(path("//api/exchanges/%2F//publish/"), ["api", "exchanges", "/", "", "publish"]);
        assert!(path("/").is_empty());
        assert_eq!((request.query("name"), request.query("flag")), (Some("x y&"), Some("")));
        assert_eq!(decode("%zz%4"), "%zz%4");
    }
}
