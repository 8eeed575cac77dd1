//! `limits`: what clients have left behind, and the limits that are nearly reached.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use posthouse_admin::listings::limits::{ledgers, of_node};
use posthouse_model::support::sort::ColdSort;
use posthouse_vhosts::limits::{Fill, Kind};
use serde_json::{Value, json};

use crate::cluster::Reach;
use crate::http::access::Needs::Management;
use crate::http::request::call::Call;
use crate::http::response::reply::Answer;
use crate::http::route::Content::List;
use crate::http::route::Route;
use crate::http::route::Verb::Get;
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[Route::new(Get, "limits", Management, list)
    .reach(Reach::Rows)
    .about("Lists what each node keeps, by virtual host and kind, and how near that is to its limit")
    .gives(List)];

/// The most limits that a node reports as problems.
const PROBLEMS_MAX: usize = 20;

fn sees(call: &Call<'_>, vhost: Option<&str>) -> bool {
    vhost.map_or(call.sees_all(), |vhost| call.sees(vhost))
}

fn list(call: &Call<'_>) -> Answer {
    let rows = of_node(call.broker()).into_iter().filter(|row| sees(call, row.vhost.as_deref()));
    listed(call.request, rows.map(|row| json!(row)).collect())
}

/// Reports the limits that are nearly reached, the fullest first.
pub(super) fn problems(call: &Call<'_>) -> Vec<Value> {
    let mut problems = Vec::new();
    for ledger in ledgers(call.broker()).filter(|ledger| sees(call, ledger.vhost())) {
        for (kind, usage) in ledger.usage() {
            let Some(fill) = usage.fill.filter(Fill::is_near) else { continue };
            let largest = ledger.main_cause(kind, &fill);
            let mut problem = json!({
                "problem": "limit",
                "kind": kind.name(),
                "object": Some(&fill.object).filter(|object| !object.is_empty()),
                "used": fill.used,
                "limit": fill.max,
                "percent": fill.percent(),
                "largest": largest.map(Kind::name),
                "advice": largest.unwrap_or(kind).advice(),
            });
            if let Some(vhost) = ledger.vhost() {
                problem["vhost"] = vhost.into();
            }
            problems.push(problem);
        }
    }
    keep_fullest(&mut problems);
    problems
}

/// Keeps one problem for a limit that several nodes report, and only the fullest limits. Other problems stay.
pub(super) fn keep_fullest(problems: &mut Vec<Value>) {
    let mut limits: Vec<_> = problems.extract_if(.., |row| row["problem"] == "limit").collect();
    limits.cold_sort_by_key(|row| Reverse((row["percent"].as_u64(), row["largest"].is_string())));
    let mut seen = BTreeSet::new();
    limits.retain(|row| seen.insert(["vhost", "kind", "object"].map(|field| row[field].to_string())));
    problems.extend(limits.into_iter().take(PROBLEMS_MAX));
}
