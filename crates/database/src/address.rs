//! Where a database is: `sqlite:PATH`, or a URL as PostgreSQL's own clients take it.

use std::fmt;
use std::path::PathBuf;

use posthouse_model::text::percent;
use posthouse_model::uri::split_query;
use posthouse_tls::client::ClientSettings;
use posthouse_tls::outgoing::OutgoingTls;

use crate::schema::Dialect;

const EXPECTED: &str = "a URL like \"postgres://user@host/database\" or \"sqlite:file.db\"";

/// Where a database is. It is shown without its password.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Address {
    /// A file.
    Sqlite(PathBuf),
    /// A server.
    Postgres(Server),
}

/// A server of PostgreSQL.
#[derive(Clone, PartialEq, Eq)]
pub struct Server {
    /// The URL with only those parameters that the driver knows.
    pub(crate) url: String,
    pub(crate) tls: ClientSettings,
    shown: String,
}

impl Address {
    /// Reads a URL.
    ///
    /// # Errors
    /// What was expected instead.
    pub fn parse(url: &str) -> Result<Self, String> {
        match url.split_once(':') {
            Some(("sqlite", path)) => match path.strip_prefix("//").unwrap_or(path) {
                "" | ":memory:" => Err("the path of a file after \"sqlite:\"".to_owned()),
                path => Ok(Self::Sqlite(path.into())),
            },
            Some((scheme @ ("postgres" | "postgresql"), rest)) => {
                Server::parse(scheme, rest.strip_prefix("//").ok_or(EXPECTED)?).map(Self::Postgres)
            }
            _ => Err(EXPECTED.to_owned()),
        }
    }

    /// The kind of database.
    pub fn dialect(&self) -> Dialect {
        match self {
            Self::Sqlite(_) => Dialect::Sqlite,
            Self::Postgres(_) => Dialect::Postgres,
        }
    }
}

impl Server {
    fn parse(scheme: &str, rest: &str) -> Result<Self, String> {
        // The driver takes everything before an `@` for the login, even if the `@` is in a parameter.
        let rest = split_query(rest)
            .map_or(rest.to_owned(), |(place, query)| format!("{place}?{}", query.replace('@', "%40")));
        if rest.matches('@').count() > 1 {
            return Err("a URL with one \"@\"; write others as %40".to_owned());
        }
        let (login, rest) = rest.split_at(rest.find('@').map_or(0, |at| at + 1));
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        let parameters: Vec<_> = query.split('&').filter(|pair| !pair.is_empty()).collect();
        let (tls, mode) = tls_of(&parameters)?;
        let join = |login: &str, parameters: Vec<&str>| match parameters.join("&") {
            query if query.is_empty() => format!("{scheme}://{login}{place}"),
            query => format!("{scheme}://{login}{place}?{query}"),
        };
        let without = |names: &[&str]| {
            let is_left_out = |pair: &str| names.iter().any(|name| value_of(pair, name).is_some());
            parameters.iter().copied().filter(|pair| !is_left_out(pair)).collect::<Vec<_>>()
        };
        let known = [without(&["sslmode", "sslrootcert", "sslcert", "sslkey"]), vec![mode]].concat();
        let user = login.split_once(':').map_or_else(|| login.to_owned(), |(user, _)| format!("{user}@"));
        let server = Self { url: join(login, known), tls, shown: join(&user, without(&["password"])) };
        #[cfg(feature = "drivers")]
        crate::drivers::postgres::check(&server).map_err(|why| format!("a valid URL ({why})"))?;
        Ok(server)
    }
}

/// The value of a parameter, if it has this name.
fn value_of(pair: &str, name: &str) -> Option<String> {
    let (key, value) = pair.split_once('=')?;
    let is_named = percent::decode(key).bytes == name.as_bytes();
    is_named.then(|| String::from_utf8_lossy(&percent::decode(value).bytes).into_owned())
}

/// Reads the parameters of TLS. Returns also the `sslmode` for the driver, which leaves certificates to us.
fn tls_of(parameters: &[&str]) -> Result<(ClientSettings, &'static str), String> {
    let given = |name: &str| parameters.iter().rev().find_map(|pair| value_of(pair, name));
    let (authorities, own) = (given("sslrootcert"), (given("sslcert"), given("sslkey")));
    let (mode, accepts_any) = match given("sslmode").as_deref() {
        Some("disable") => ("sslmode=disable", true),
        None | Some("prefer") if authorities.is_none() => ("sslmode=prefer", true),
        Some("require") => ("sslmode=require", authorities.is_none()),
        None | Some("prefer" | "verify-ca" | "verify-full") => ("sslmode=require", false),
        Some(_) => return Err("an sslmode of disable, prefer, require, verify-ca or verify-full".to_owned()),
    };
    let own = match own {
        (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
        (None, None) => None,
        _ => return Err("sslcert and sslkey together".to_owned()),
    };
    let ca_file = authorities.filter(|file| file != "system").map(PathBuf::from);
    Ok((ClientSettings { files: OutgoingTls { ca_file, own }, accepts_any }, mode))
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sqlite(path) if path.to_string_lossy().starts_with("//") => {
                write!(f, "sqlite://{}", path.display())
            }
            Self::Sqlite(path) => write!(f, "sqlite:{}", path.display()),
            Self::Postgres(server) => f.write_str(&server.shown),
        }
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn server(url: &str) -> Server {
        let Ok(Address::Postgres(server)) = Address::parse(url) else { panic!("{url}") };
        server
    }

    #[test]
    fn certificates_are_checked_whenever_the_url_names_authorities_or_asks_for_it() {
        for (query, mode, accepts_any) in [
            ("", "prefer", true),
            ("sslmode=disable", "disable", true),
            ("sslmode=require", "require", true),
            ("sslmode=require&sslrootcert=a.pem", "require", false),
            ("sslrootcert=a.pem", "require", false),
            ("sslmode=verify-ca", "require", false),
            ("sslmode=verify-full&sslrootcert=system", "require", false),
        ] {
            let read = server(&format!("postgres://u@h/d?{query}"));
            assert_eq!(
                (read.url, read.tls.accepts_any),
                (format!("postgres://u@h/d?sslmode={mode}"), accepts_any)
            );
        }
    }

    #[test]
    fn password_is_never_shown() {
        for url in
            ["postgres://u:s3?c/r&et@h/d", "postgres://u@h/d?password=s3", "postgres://u@h/d?p%61ssword=s3"]
        {
            assert_eq!(Address::parse(url).unwrap().to_string(), "postgres://u@h/d");
        }
        for url in ["postgres://u:a@s3@h/d", "mysql://u:s3@h", "postgres://u:s3@h/d?sslmode=x", "sqlite:"] {
            assert!(!Address::parse(url).unwrap_err().contains("s3"));
        }
    }

    proptest! {
        #[test]
        fn shown_address_is_read_back(url in "(postgres://|sqlite:)([a-c/:@?&=%0-9]|sslmode=|password=){0,12}") {
            if let Ok(shown) = Address::parse(&url).map(|address| address.to_string()) {
                prop_assert_eq!(Address::parse(&shown).map(|address| address.to_string()), Ok(shown));
            }
        }
    }
}
