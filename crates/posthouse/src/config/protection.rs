//! The values of `[backup]`, `[standby]`, `[tiering]` and `[s3]`.

use std::num::NonZeroUsize;
use std::time::Duration;

use posthouse_backup::target::{Credentials, Target};
use posthouse_outbound::http::Uri;
use posthouse_outbound::proxy::Proxy;

use super::units::Given;
use super::values::{NONE, filled, optional, quoted};

pub(super) fn primaries(given: &Given) -> Result<Vec<String>, String> {
    let read = |text: &str| {
        let url: Uri = text.trim().parse().ok()?;
        let (scheme, address) = (url.scheme_str()?, url.authority()?.as_str());
        let path = url.path().trim_end_matches('/').trim_end_matches("/api");
        (matches!(scheme, "http" | "https") && !address.contains('@') && url.query().is_none())
            .then(|| format!("{scheme}://{address}{path}"))
    };
    let urls = given.list()?.into_iter().flat_map(|urls| urls.split(',')).map(read).collect::<Option<_>>();
    urls.ok_or_else(|| "URLs like \"https://east.example:15671\", without a login".to_owned())
}

pub(super) fn target(given: &Given) -> Result<Option<Target>, String> {
    optional(given, "a directory, s3://BUCKET/PREFIX")?
        .map(|text| text.parse())
        .transpose()
        .map_err(str::to_owned)
}

pub(super) fn every(given: &Given) -> Result<Option<Duration>, String> {
    if given.text("a duration or \"none\"")? == NONE {
        return Ok(None);
    }
    let range = Duration::from_secs(1)..=Duration::from_secs(366 * 86_400);
    given.duration(range).map(Some).map_err(|expected| format!("\"{NONE}\" or {expected}"))
}

pub(super) fn tiering_time(given: &Given) -> Result<Duration, String> {
    given.duration(Duration::from_secs(1)..=Duration::from_secs(3660 * 86_400))
}

pub(super) fn keep(given: &Given) -> Result<Option<NonZeroUsize>, String> {
    Ok(NonZeroUsize::new(given.integer(0..=1_000_000)? as usize))
}

pub(super) fn endpoint(given: &Given) -> Result<Option<String>, String> {
    const EXPECTED: &str = "a URL like \"https://s3.example:9000\"";
    let is_url = |text: &String| {
        let rest = text.strip_prefix("https://").or(text.strip_prefix("http://"));
        rest.is_some_and(|rest| !rest.is_empty() && !rest.contains(['@', '?', ' ']))
    };
    match optional(given, EXPECTED)? {
        Some(text) if !is_url(&text) => Err(EXPECTED.to_owned()),
        text => Ok(text),
    }
}

pub(super) fn proxy(given: &Given) -> Result<Option<String>, String> {
    let url = optional(given, "a URL")?;
    url.as_deref().map(str::parse::<Proxy>).transpose()?;
    Ok(url)
}

pub(super) fn sse(given: &Given) -> Result<Option<String>, String> {
    const EXPECTED: &str = "\"AES256\", \"aws:kms\", \"aws:kms:dsse\"";
    match optional(given, EXPECTED)? {
        Some(text) if !matches!(&*text, "AES256" | "aws:kms" | "aws:kms:dsse") => {
            Err(format!("{EXPECTED} or \"{NONE}\""))
        }
        text => Ok(text),
    }
}

pub(super) fn kms_key(given: &Given) -> Result<Option<String>, String> {
    optional(given, "the id, ARN or alias of a key")
}

pub(super) fn credentials(given: &Given) -> Result<Credentials, String> {
    Ok(match filled(given, "\"environment\", \"instance\" or a file")? {
        text if text == "environment" => Credentials::Environment,
        text if text == "instance" => Credentials::Instance,
        path => Credentials::File(path.into()),
    })
}

pub(super) fn show_credentials(credentials: &Credentials) -> String {
    match credentials {
        Credentials::Environment => quoted("environment"),
        Credentials::Instance => quoted("instance"),
        Credentials::File(path) => quoted(&path.to_string_lossy()),
    }
}
