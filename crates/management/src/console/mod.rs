//! Serves the web console's files from `console/`, without a build step. Development builds read them on each request;
//! other builds embed them.

mod page;

use std::borrow::Cow;
use std::collections::HashMap;
use std::io::Write;
use std::sync::LazyLock;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, COOKIE, ETAG,
    HeaderMap, HeaderName, HeaderValue, IF_NONE_MATCH, REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS,
    X_FRAME_OPTIONS,
};
use hyper::{Method, Response, StatusCode};
use posthouse_model::sync::Mutex;
use rust_embed::RustEmbed;
use sha2::{Digest, Sha256};

use crate::http::response::body::ResponseBody;

#[derive(RustEmbed)]
#[folder = "console/"]
struct Files;

/// The entry page, which loads all other files.
const PAGE: &str = "index.html";

/// The cookie with the user's colour scheme, and its values. Without the cookie the browser's preference applies.
const COLOURS: (&str, [&str; 2]) = ("posthouse-colours=", ["light", "dark"]);

const HEADERS: [(HeaderName, &str); 5] = [
    // Browsers revalidate each file, so that a broker upgrade takes effect at once.
    (CACHE_CONTROL, "no-cache"),
    (REFERRER_POLICY, "no-referrer"),
    (VARY, "accept-encoding"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (X_FRAME_OPTIONS, "DENY"),
];

/// Returns the console's Content-Security-Policy: no resources from other hosts, and no inline scripts.
fn policy(style_source: &str) -> String {
    format!(
        "default-src 'none'; script-src 'self'; style-src 'self' {style_source}; img-src 'self' data:; connect-src \
         'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    )
}

/// A file prepared for sending.
#[derive(Clone)]
struct Sent {
    plain: Bytes,
    compressed: Bytes,
    tag: HeaderValue,
    policy: HeaderValue,
}

impl Sent {
    /// Reads a file; none when there is no such file.
    fn read(name: &str, colours: &str) -> Option<Self> {
        let text = |name: &str| {
            let file = Files::get(name).map(|file| file.data).unwrap_or_default();
            String::from_utf8_lossy(&file).into_owned()
        };
        let (data, style_source) = match name {
            PAGE => {
                let page = page::page(&text(PAGE), colours, text);
                (Cow::from(page.html.into_bytes()), page.style_source)
            }
            name => (Files::get(name)?.data, String::new()),
        };
        let hash: String = Sha256::digest(&data)[..12].iter().map(|byte| format!("{byte:02x}")).collect();
        Some(Self {
            compressed: compress(&data)?.into(),
            // A weak ETag, because the compressed file shares it.
            tag: HeaderValue::try_from(format!("W/\"{hash}\"")).ok()?,
            policy: HeaderValue::try_from(policy(&style_source)).ok()?,
            plain: match data {
                Cow::Borrowed(data) => Bytes::from_static(data),
                Cow::Owned(data) => data.into(),
            },
        })
    }

    /// Returns a file like [`Self::read`], cached in builds whose files cannot change.
    fn find(name: &str, colours: &str) -> Option<Self> {
        static MADE: LazyLock<Mutex<HashMap<(String, String), Sent>>> = LazyLock::new(Mutex::default);
        if cfg!(debug_assertions) {
            return Self::read(name, colours);
        }
        let key = (name.to_owned(), if name == PAGE { colours.to_owned() } else { String::new() });
        let made = || MADE.lock();
        if let Some(known) = made().get(&key) {
            return Some(known.clone());
        }
        // Read without the lock, so that other files can be prepared meanwhile.
        let sent = Self::read(name, colours)?;
        made().insert(key, sent.clone());
        Some(sent)
    }
}

/// Returns the response to a request for a file; none when there is no such file.
pub(crate) fn response(method: &Method, path: &str, headers: &HeaderMap) -> Option<Response<ResponseBody>> {
    let name = Some(path.trim_start_matches('/')).filter(|name| !name.is_empty()).unwrap_or(PAGE);
    if !matches!(*method, Method::GET | Method::HEAD) {
        return None;
    }
    let header =
        |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (cookie, known) = COLOURS;
    let chosen = header(COOKIE).split("; ").find_map(|pair| pair.strip_prefix(cookie));
    let Sent { plain, compressed, tag, policy } =
        Sent::find(name, chosen.filter(|colours| known.contains(colours)).unwrap_or_default())?;
    let is_known = header(IF_NONE_MATCH).split(',').any(|known| known.trim().as_bytes() == tag.as_bytes());
    let mut response = Response::new(ResponseBody::Whole(Bytes::new()));
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    response.headers_mut().insert(ETAG, tag);
    if is_known {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        return Some(response);
    }
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type(name)));
    let takes_gzip = header(ACCEPT_ENCODING).split(',').any(|coding| coding.trim() == "gzip");
    if takes_gzip {
        response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    *response.body_mut() = ResponseBody::Whole(if takes_gzip { compressed } else { plain });
    Some(response)
}

/// Compresses a file.
fn compress(data: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(data).ok()?;
    encoder.finish().ok()
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map_or("", |(_, ending)| ending) {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Size limit of the whole console as a browser loads it, in KiB.
    const TOTAL_KIB_MAX: usize = 300;

    fn get(path: &str, headers: &[(HeaderName, &str)]) -> Option<Response<ResponseBody>> {
        let headers =
            headers.iter().map(|(name, value)| (name.clone(), HeaderValue::from_str(value).unwrap()));
        response(&Method::GET, path, &headers.collect())
    }

    #[test]
    fn file_is_sent_once() {
        let first = get("/", &[]).unwrap();
        assert_eq!(first.headers()[CONTENT_TYPE], "text/html; charset=utf-8");
        let tag = first.headers()[ETAG].to_str().unwrap();
        assert_eq!(get("/index.html", &[(IF_NONE_MATCH, tag)]).unwrap().status(), StatusCode::NOT_MODIFIED);
        assert_eq!(get("/", &[(IF_NONE_MATCH, "W/\"other\"")]).unwrap().status(), StatusCode::OK);
    }

    #[test]
    fn page_has_the_chosen_colours() {
        let tags = ["posthouse-colours=dark", "a=b; posthouse-colours=light", "posthouse-colours=x", "a=b"]
            .map(|cookie| get("/", &[(COOKIE, cookie)]).unwrap().headers()[ETAG].clone());
        assert!(tags[0] != tags[1] && tags[1] != tags[2] && tags[2] == tags[3]);
        let policy = |path| get(path, &[]).unwrap().headers()[CONTENT_SECURITY_POLICY].clone();
        assert!(policy("/").to_str().unwrap().contains("style-src 'self' 'sha256-"));
        assert!(!policy("/icon.svg").to_str().unwrap().contains("sha256"));
    }

    #[test]
    fn only_files_of_the_console_are_sent() {
        for path in ["/nosuch", "/../Cargo.toml", "/../src/console.rs", "//etc/passwd"] {
            assert!(get(path, &[]).is_none(), "{path}");
        }
    }

    #[test]
    fn all_files_together_are_small() {
        let sizes = Files::iter().map(|name| compress(&Files::get(&name).unwrap().data).unwrap().len());
        let total = sizes.sum::<usize>() >> 10;
        assert!(total < TOTAL_KIB_MAX, "{total} KiB");
    }
}
