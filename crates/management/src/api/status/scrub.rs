//! `scrub`: the verification of stored data, and its repairs.

use posthouse_upkeep::repair::scrub;
use serde_json::json;

use crate::http::access::Needs::Monitoring;
use crate::http::route::Content::List;
use crate::http::route::Route;
use crate::http::route::Verb::Get;
use crate::listing::listed;

pub(crate) const ROUTES: &[Route] = &[Route::new(Get, "scrub", Monitoring, |call| {
    listed(
        call.request,
        scrub::status(call.broker(), &call.parts().repairs).iter().map(|row| json!(row)).collect(),
    )
})
.about("Lists each node's last pass over its stored data, its repairs and its damaged blocks")
.gives(List)];
