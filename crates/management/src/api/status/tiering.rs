//! `tiering`: the store that has the old messages of streams.

use posthouse_statistics::Sample;
use posthouse_tiering::status::{self, TieringRow};
use serde_json::{Value, json};

use crate::http::access::Needs::Monitoring;
use crate::http::request::call::Call;
use crate::http::response::reply::Answer;
use crate::http::route::Content::List;
use crate::http::route::Route;
use crate::http::route::Verb::Get;
use crate::listing::listed;
use crate::shared::Shared;

pub(crate) const ROUTES: &[Route] = &[Route::new(Get, "tiering", Monitoring, list)
    .about("Lists each node's store for tiered streams, with its traffic and its problem")
    .gives(List)];

fn list(call: &Call<'_>) -> Answer {
    listed(
        call.request,
        status::list(call.broker(), call.parts().objects()).iter().map(|row| json!(row)).collect(),
    )
}

/// The row of this node.
pub(crate) fn own_row(shared: &Shared, sample: &Sample) -> TieringRow {
    let queues = sample.vhosts.iter().flat_map(|stats| stats.queues.iter());
    status::own_row(&shared.broker, shared.facts.parts.objects(), &mut queues.map(|stats| &*stats.queue))
}

/// Reports this node's problem to those who see everything.
pub(super) fn problem(call: &Call<'_>, sample: &Sample) -> Option<Value> {
    let reason = call.sees_all().then(|| own_row(call.shared, sample).problem)?;
    (!reason.is_empty()).then(|| json!({"problem": "tiering", "reason": reason}))
}
