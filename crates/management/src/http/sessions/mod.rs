//! Sessions of the web console: a browser logs in once and then sends a cookie that scripts cannot read.
//!
//! A request with the cookie also needs the header [`CONSOLE`]: forms and links of other pages cannot send it, and
//! scripts of another site would need a preflight request, which is refused.
//!
//! Sessions survive a restart in a file in the data directory. The file stores only hashes of the tokens, so reading it
//! does not allow a login.
//!
//! ```text
//! console-sessions.json   {"v":1,"sessions":[{"key":"NLe...","user":"bob","password":"0rx...","began_ms":1798456}]}
//! ```
//!
//! `key` and `password` are SHA-256 of the token and of the hash of the user's password, in base64 for URLs.
//! A login at another backend adds its `"grant"`, and has zeros as `password` unless the broker stores the user.
//! In a cluster, `"ended"` lists the keys of the latest sessions that were ended.

mod sharing;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::header::{COOKIE, HOST, HeaderMap, HeaderValue, ORIGIN};
use posthouse_auth::authorities::Identity;
use posthouse_auth::grant::Grant;
use posthouse_auth::password::PasswordHash;
use posthouse_auth::providers::Backend;
use posthouse_auth::users::User;
use posthouse_model::sync::Mutex;
use posthouse_node::broker::Broker;
use posthouse_node::session::logins::renewing;
use posthouse_storage::encryption::SmallFile;
use posthouse_vhosts::clock::now_ms;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use sharing::News;

/// Header of the console's requests.
pub(crate) const CONSOLE: &str = "x-console";

/// Maximum number of sessions per user. A new session evicts the least recently used one.
const OF_ONE_USER_MAX: usize = 20;
/// A session expires after this time without use.
const IDLE_MAX: Duration = Duration::from_secs(8 * 3600);
/// A session expires this long after the login.
const AGE_MAX: Duration = Duration::from_secs(7 * 86_400);
/// The same for the user of a directory, and for one whose backend cannot be asked again without the password.
const RENEWED_AGE_MAX: Duration = Duration::from_secs(8 * 3600);
const UNRENEWED_AGE_MAX: Duration = Duration::from_secs(3600);

/// The version of the file.
const VERSION: u64 = 1;

/// A SHA-256 hash, used instead of the secret so that a lookup reveals nothing about tokens.
type Key = [u8; 32];

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    known: Mutex<HashMap<Key, Session>>,
    /// Sessions of whose end other nodes may not know, oldest first. Locked before `known`.
    ended: Mutex<VecDeque<Key>>,
    /// The file that persists the sessions; locked while it is written.
    file: Mutex<Option<SmallFile>>,
    /// A shorter age than [`AGE_MAX`], if the settings have one.
    timeout: Option<Duration>,
}

#[derive(Clone, PartialEq, Debug)]
struct Session {
    user: String,
    /// Fingerprint of the password at login. A password change, or a new user of the same name, ends the session.
    password: Key,
    /// The login of a user whom the broker does not store.
    grant: Option<Arc<Grant>>,
    began_ms: u64,
    /// Time of the last use, or of the restart for a restored session.
    used: Instant,
    /// When it was last compared with the other nodes of a cluster.
    checked: Option<Instant>,
}

impl Session {
    fn is_of_same_user(&self, other: &Self) -> bool {
        let backend = |session: &Self| session.grant.as_ref().map(|grant| grant.authn());
        self.user == other.user && backend(self) == backend(other)
    }

    fn is_over(&self, now: Instant) -> bool {
        now.duration_since(self.used) > IDLE_MAX
            || now_ms().saturating_sub(self.began_ms) > AGE_MAX.as_millis() as u64
            || self.grant.as_ref().is_some_and(|grant| grant.expires_at_ms <= now_ms())
    }

    /// Serialises the session for the file.
    fn to_json(&self, key: &Key) -> Value {
        let [key, password] = [key, &self.password].map(|hash| URL_SAFE_NO_PAD.encode(hash));
        let mut row = json!({"key": key, "user": self.user, "password": password, "began_ms": self.began_ms});
        if let Some(grant) = &self.grant {
            row["grant"] = json!(**grant);
        }
        row
    }

    fn from_json(value: &Value) -> Option<(Key, Self)> {
        let hash = |name| read_key(&value[name]);
        let user = value["user"].as_str()?.to_owned();
        let began_ms = value["began_ms"].as_u64()?;
        let grant = value.get("grant").map(Grant::deserialize).transpose().ok()?.map(Arc::new);
        Some((
            hash("key")?,
            Self { user, password: hash("password")?, grant, began_ms, used: Instant::now(), checked: None },
        ))
    }
}

impl Sessions {
    /// Restores the sessions from the data directory. Starts empty without a directory or if the file is unreadable.
    pub(crate) fn open(file: Option<SmallFile>) -> Self {
        let text = file.as_ref().and_then(SmallFile::read).unwrap_or_default();
        let stored: Value = serde_json::from_slice(&text).unwrap_or_default();
        let rows = stored["sessions"].as_array().filter(|_| stored["v"] == VERSION);
        let known = rows.into_iter().flatten().filter_map(Session::from_json).collect();
        let ended = stored["ended"].as_array().into_iter().flatten().filter_map(read_key).collect();
        Self { known: Mutex::new(known), ended: Mutex::new(ended), file: Mutex::new(file), timeout: None }
    }

    /// Makes sessions end this long after their login.
    pub(crate) fn ending_after(self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..self }
    }

    /// Persists the sessions. On failure, such as a full disk, none survives the next restart: the old file is removed
    /// because it may contain ended sessions.
    fn keep(&self) {
        let file = self.file.lock();
        let Some(file) = &*file else { return };
        let sessions: Vec<Value> =
            self.known.lock().iter().map(|(key, session)| session.to_json(key)).collect();
        let ended: Vec<String> = self.ended.lock().iter().map(|key| URL_SAFE_NO_PAD.encode(key)).collect();
        let text = json!({"v": VERSION, "sessions": sessions, "ended": ended}).to_string();
        if let Err(error) = file.write(text.into_bytes()) {
            let path = file.path().display();
            tracing::warn!(%error, file = %path, "cannot persist console sessions; a restart ends them");
            // A missing file needs no removal.
            let _ = std::fs::remove_file(file.path());
        }
    }

    /// Begins a session. Returns the cookie for the sender of these headers; none when the user was deleted meanwhile.
    pub(crate) fn begin(&self, broker: &Broker, user: &Identity, headers: &HeaderMap) -> Option<HeaderValue> {
        let mut token = [0; 32];
        getrandom::fill(&mut token).ok()?;
        let (grant, now) = (user.grant.as_deref().map(for_session), Instant::now());
        let session = Session {
            password: match user.backend() {
                Backend::Internal => fingerprint(&broker.authorities().user(&user.user)?),
                _ => Key::default(),
            },
            grant,
            user: user.user.to_string(),
            began_ms: now_ms(),
            used: now,
            checked: Some(now),
        };
        let token = URL_SAFE_NO_PAD.encode(token);
        let key = key_of(&token);
        self.announce(broker, &News { open: Some(session.to_json(&key)), ended: self.insert(key, session) });
        cookie(headers, &token, AGE_MAX)
    }

    /// Adds or replaces a session. Returns the one that it evicts.
    fn insert(&self, key: Key, session: Session) -> Option<Key> {
        let mut sessions = self.known.lock();
        sessions.retain(|known, other| *known != key && !other.is_over(session.used));
        let of_user = || sessions.iter().filter(|(_, other)| other.is_of_same_user(&session));
        let oldest = of_user().min_by_key(|(_, other)| other.used).map(|(key, _)| *key);
        let evicted = oldest.filter(|_| of_user().count() >= OF_ONE_USER_MAX);
        sessions.insert(key, session);
        evicted.inspect(|key| _ = sessions.remove(key))
    }

    /// Returns the user of the session whose cookie the headers have; `None` if the session has ended.
    pub(crate) async fn find(&self, broker: &Broker, headers: &HeaderMap) -> Option<Arc<Identity>> {
        let key = key_of(token(headers)?);
        if broker.is_in_cluster() {
            self.refresh(broker, key).await;
        }
        let (authorities, now) = (broker.authorities(), Instant::now());
        let grant = self.known.lock().get(&key)?.grant.clone();
        if let Some(grant) = &grant {
            renewing::renew(authorities, grant).await;
        }
        let mut sessions = self.known.lock();
        let session = sessions.get_mut(&key)?;
        let is_same = |user: User| fingerprint(&user) == session.password;
        let holds = match &grant {
            Some(grant) => authorities.upholds(grant) && !grant.standing.is_withdrawn(),
            None => authorities.accepts(Backend::Internal, Backend::Internal),
        };
        let is_stored = grant.as_deref().is_none_or(Grant::is_of_stored_user);
        let age = Duration::from_millis(now_ms().saturating_sub(session.began_ms));
        if session.is_over(now)
            || self.timeout.is_some_and(|timeout| age > timeout)
            || !holds
            || (is_stored && !authorities.user(&session.user).is_some_and(is_same))
        {
            sessions.remove(&key);
            return None;
        }
        session.used = now;
        grant.map(|grant| authorities.identity_with(grant)).or_else(|| authorities.identity(&session.user))
    }

    /// Ends the session whose cookie the headers have. Returns a cookie that makes the browser forget it.
    pub(crate) fn end(&self, broker: &Broker, headers: &HeaderMap) -> Option<HeaderValue> {
        let ended = token(headers).map(key_of).filter(|key| self.known.lock().remove(key).is_some());
        if ended.is_some() {
            self.announce(broker, &News { open: None, ended });
        }
        cookie(headers, "", Duration::ZERO)
    }
}

/// Returns a grant as a session keeps it: without the password, and with an end.
fn for_session(grant: &Grant) -> Arc<Grant> {
    let age = match grant.authn() {
        Backend::OAuth2 => AGE_MAX,
        Backend::Ldap if grant.password.is_none() => RENEWED_AGE_MAX,
        _ => UNRENEWED_AGE_MAX,
    };
    let expires_at_ms = grant.expires_at_ms.min(now_ms() + age.as_millis() as u64);
    Arc::new(Grant { expires_at_ms, password: None, ..grant.clone() })
}

/// Returns a value that distinguishes passwords without revealing them.
fn fingerprint(user: &User) -> Key {
    key_of(&user.password.as_ref().map(PasswordHash::identifying_text).unwrap_or_default())
}

fn read_key(text: &Value) -> Option<Key> {
    URL_SAFE_NO_PAD.decode(text.as_str()?).ok()?.try_into().ok()
}

fn key_of(token: &str) -> Key {
    Sha256::digest(token.as_bytes()).into()
}

/// Returns the cookie's name. It differs per port, because browsers send a host's cookies to all of its ports.
fn name(headers: &HeaderMap) -> String {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let port = host.rsplit_once(':').map_or("", |(_, port)| port);
    format!("posthouse-{}", port.trim_matches(|digit: char| !digit.is_ascii_digit()))
}

pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    cookie_named(headers, &name(headers))
}

pub(crate) fn cookie_named<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let cookies = headers.get_all(COOKIE).into_iter().filter_map(|cookies| cookies.to_str().ok());
    let mut pairs =
        cookies.flat_map(|cookies| cookies.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(known, _)| *known == name).map(|(_, token)| token)
}

fn cookie(headers: &HeaderMap, token: &str, age: Duration) -> Option<HeaderValue> {
    // Browsers send `Origin` with every login, which shows the scheme even when a proxy terminates TLS.
    let is_secure = headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https://"));
    let (name, seconds, secure) = (name(headers), age.as_secs(), if is_secure { "; Secure" } else { "" });
    let cookie = format!("{name}={token}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    HeaderValue::from_str(&cookie).ok()
}

/// Reads a session as it is stored and as other nodes send it.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) {
    posthouse_model::fuzzing::rewritten(input, |bytes| {
        let (key, session) = Session::from_json(&serde_json::from_slice(bytes).ok()?)?;
        Some(session.to_json(&key).to_string())
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(host: &'static str, origin: &'static str, cookies: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(HOST, HeaderValue::from_static(host));
        headers.insert(ORIGIN, HeaderValue::from_static(origin));
        headers.insert(COOKIE, HeaderValue::from_str(cookies).unwrap());
        headers
    }

    #[test]
    fn sessions_survive_a_restart_and_damage_ends_them() {
        let directory = tempfile::tempdir().unwrap();
        let session = Session {
            user: "bob".into(),
            password: [7; 32],
            grant: None,
            began_ms: 5,
            used: Instant::now(),
            checked: None,
        };
        let small = SmallFile::console_sessions(directory.path(), None);
        let before = Sessions::open(Some(small.clone()));
        before.known.lock().insert([1; 32], session.clone());
        before.keep();
        let after = Sessions::open(Some(small.clone()));
        let found = after.known.lock().remove(&[1; 32]).unwrap();
        assert_eq!(Session { used: session.used, ..found }, session);
        let file = small.path().to_owned();
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::create_dir(file.with_extension("new")).unwrap();
        before.keep();
        assert!(!file.exists(), "a stale file would restore ended sessions");
        for damaged in
            [&text[..text.len() / 2], &text.replace("\"v\":1", "\"v\":2"), &text.replace("key", "k")]
        {
            std::fs::write(&file, damaged).unwrap();
            assert!(Sessions::open(Some(small.clone())).known.lock().is_empty(), "{damaged}");
        }
    }

    #[test]
    fn cookie_is_named_per_port_and_secure_with_tls() {
        let set = |host, origin| cookie(&headers(host, origin, ""), "t", Duration::from_secs(9)).unwrap();
        assert_eq!(
            set("localhost:15672", "http://localhost:15672"),
            "posthouse-15672=t; Path=/; Max-Age=9; HttpOnly; SameSite=Strict"
        );
        assert_eq!(
            set("mq.example", "https://mq.example"),
            "posthouse-=t; Path=/; Max-Age=9; HttpOnly; SameSite=Strict; Secure"
        );
    }

    #[test]
    fn token_is_found_among_other_cookies() {
        let given = headers("[::1]:15672", "http://[::1]:15672", "a=b; posthouse-15673=x;posthouse-15672=y");
        assert_eq!(token(&given), Some("y"));
        assert_eq!(token(&headers("h:1", "http://h:1", "posthouse-2=x")), None);
    }
}
