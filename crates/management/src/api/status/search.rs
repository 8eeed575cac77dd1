//! `search`: finds objects of every kind by name. It reads their lists as the caller, so it shows nothing that those
//! would hide.

use posthouse_model::support::sort::ColdSort;
use serde_json::{Map, Value, json};

use crate::api::messages::contents::number;
use crate::cluster::sums;
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal, Reply};
use crate::http::route::Route;
use crate::http::route::Verb::Get;
use crate::http::route::field::Field;
use crate::http::views;

pub(crate) const ROUTES: &[Route] = &[Route::new(Get, "search", Management, search)
    .about("Finds objects of every kind by a part of their name, exact names first")
    .query(&[
        Field::text("q", "The part of the name, in any case"),
        Field::number("count", "Results of each kind: 10 unless given, at most 500"),
    ])];

/// The kinds in the order of the results, each with the path of its list.
const KINDS: &[(&str, &str)] = &[
    ("queue", "queues"),
    ("topic", "topics"),
    ("consumer_group", "consumer-groups"),
    ("exchange", "exchanges"),
    ("subject", "subjects"),
    ("mqtt_session", "mqtt/sessions/:vhost"),
    ("connection", "connections"),
    ("channel", "channels"),
    ("vhost", "vhosts"),
    ("user", "users"),
    ("policy", "policies"),
    ("operator_policy", "operator-policies"),
    ("schema", "schemas"),
    ("validation", "validations"),
    ("acl", "acls"),
    ("link", "links"),
    ("bridge", "mqtt/bridges"),
    ("database", "databases"),
    ("node", "nodes"),
    ("partition", "queues"),
];

const COUNT: u64 = 10;
const COUNT_MAX: u64 = 500;
const TEXT_BYTES_MAX: usize = 512;

struct Search<'a> {
    call: &'a Call<'a>,
    text: &'a str,
    count: usize,
}

fn search(call: &Call<'_>) -> Answer {
    let text = call.request.query("q").unwrap_or_default();
    if text.len() > TEXT_BYTES_MAX {
        return Err(Refusal::bad_request(format!(
            "expected at most {TEXT_BYTES_MAX} bytes to find, got {}",
            text.len()
        )));
    }
    let search = Search { call, text, count: number(call, "count", COUNT)?.clamp(1, COUNT_MAX) as usize };
    let (mut results, mut counts, mut unavailable) = (Vec::new(), Map::new(), Vec::new());
    for &(kind, path) in KINDS {
        match search.of_kind(kind, path).map_err(Refusal::into_parts) {
            Ok((_, 0)) | Err((401 | 403 | 404, _)) => {}
            Ok((found, count)) => {
                results.extend(found);
                counts.insert(kind.to_owned(), count.into());
            }
            Err(_) => unavailable.push(kind),
        }
    }
    results.cold_sort_by_key(|result| !search.is_exact(result));
    Ok(Reply::Json(json!({"results": results, "counts": counts, "unavailable": unavailable})))
}

impl Search<'_> {
    /// Returns the first objects of a kind, and the number of all that match.
    fn of_kind(&self, kind: &str, path: &str) -> Result<(Vec<Value>, u64), Refusal> {
        let vhosts = self.call.vhosts()?;
        let (path, scopes) = match path.strip_suffix("/:vhost") {
            Some(path) => (path, vhosts.iter().map(|vhost| Some(vhost.name().as_str())).collect()),
            None => (path, vec![None]),
        };
        let (mut results, mut total) = (Vec::new(), 0);
        for vhost in scopes {
            let (found, count) = self.page(kind, (path, vhost), &[("name", self.text)])?;
            // The exact name may sort behind the first page.
            if count > found.len() as u64 && !found.iter().any(|result| self.is_exact(result)) {
                let escape =
                    |it: char| if it.is_ascii() { format!("\\x{:02x}", it as u8) } else { it.to_string() };
                let whole = format!("^{}$", self.text.chars().map(escape).collect::<String>());
                results.extend(self.page(kind, (path, vhost), &[("name", &whole), ("use_regex", "true")])?.0);
            }
            results.extend(found);
            total += count;
        }
        results.cold_sort_by_key(|result| !self.is_exact(result));
        results.dedup();
        results.truncate(self.count);
        Ok((results, total))
    }

    fn page(
        &self,
        kind: &str,
        (list, vhost): (&str, Option<&str>),
        filter: &[(&str, &str)],
    ) -> Result<(Vec<Value>, u64), Refusal> {
        let (caller, size) = (self.call.caller.ok_or_else(Refusal::no_login)?, self.count.to_string());
        let mut query = vec![("page", "1"), ("page_size", &size), ("sort_natural", "true")];
        query.extend_from_slice(filter);
        if list == "queues" {
            query.extend([("role", kind), ("disable_stats", "true")]);
        }
        let mut page =
            views::read(self.call.shared, caller, &Vec::from_iter(list.split('/').chain(vhost)), &query)?;
        let result = |row: Value| {
            let name = row.get("name").unwrap_or(&row["client_id"]);
            json!({"kind": kind, "name": name, "vhost": row["vhost"].as_str().or(vhost)})
        };
        let results = sums::rows(page["items"].take()).into_iter().map(result).collect();
        Ok((results, page["filtered_count"].as_u64().unwrap_or_default()))
    }

    fn is_exact(&self, result: &Value) -> bool {
        result["name"].as_str().is_some_and(|name| name.to_lowercase() == self.text.to_lowercase())
    }
}
