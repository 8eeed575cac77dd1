//! Whether quorum queues have a leader, and would have one without this node.

use std::sync::Arc;

use posthouse_admin::quorum_critical;
use posthouse_model::text::pattern::Pattern;
use posthouse_node::cluster::remote::quorum::queues_without_leader;
use posthouse_vhosts::queue::handle::{QueueDefinition, QueueHandle};
use serde_json::{Value, json};

use super::{failed, healthy};
use crate::http::request::call::Call;
use crate::http::response::reply::{Answer, Refusal};

const NEEDED: &str = "There are quorum queues that would lose their quorum if the target node is shut down";
const NEEDED_BY_DEFINITIONS: &str = "The definitions would lose their quorum if the target node is shut down";
const NOT_LED: &str = "There are quorum queues without an elected leader";

pub(super) fn needed(call: &Call<'_>) -> Answer {
    let (queues, definitions) =
        (quorum_critical::queues(call.broker()), quorum_critical::definitions(call.broker()));
    if !definitions {
        return fails_for(call, NEEDED, &queues);
    }
    let mut needing = describe(call, &queues);
    // Under the name of RabbitMQ's metadata store.
    needing.push(json!({
        "name": "rabbitmq_metadata",
        "readable_name": "the definitions",
        "type": "process",
        "virtual_host": "(not applicable)",
    }));
    failed(if queues.is_empty() { NEEDED_BY_DEFINITIONS } else { NEEDED }, json!({"queues": needing}))
}

pub(super) fn led(call: &Call<'_>) -> Answer {
    led_of(call, |_| true)
}

pub(super) fn led_by_pattern(call: &Call<'_>) -> Answer {
    let pattern = pattern(call.part(0))?;
    led_of(call, |queue| pattern.matches(&queue.name).unwrap_or(false))
}

pub(super) fn led_in_vhost(call: &Call<'_>) -> Answer {
    let vhost = call.vhost()?;
    led_of(call, |queue| queue.vhost == *vhost.name())
}

pub(super) fn led_in_vhost_by_pattern(call: &Call<'_>) -> Answer {
    let (vhost, pattern) = (call.vhost()?, pattern(call.part(1))?);
    led_of(call, |queue| queue.vhost == *vhost.name() && pattern.matches(&queue.name).unwrap_or(false))
}

fn pattern(text: &str) -> Result<Pattern, Refusal> {
    let problem = |problem| format!("expected a regular expression: {problem}");
    Pattern::new(text).map_err(|found| Refusal::bad_request(problem(found)))
}

fn led_of(call: &Call<'_>, is_meant: impl Fn(&QueueDefinition) -> bool) -> Answer {
    let mut queues = queues_without_leader(call.broker());
    queues.retain(|queue| is_meant(&queue.definition));
    fails_for(call, NOT_LED, &queues)
}

fn fails_for(call: &Call<'_>, reason: &str, queues: &[Arc<QueueHandle>]) -> Answer {
    if queues.is_empty() {
        return healthy(call);
    }
    failed(reason, json!({"queues": describe(call, queues)}))
}

fn describe(call: &Call<'_>, queues: &[Arc<QueueHandle>]) -> Vec<Value> {
    let seen = queues.iter().filter(|queue| call.sees(&queue.definition.vhost));
    let described = seen.map(|queue| {
        let (vhost, name) = (&queue.definition.vhost, &queue.definition.name);
        json!({
            "name": name.as_str(),
            "readable_name": format!("queue '{name}' in vhost '{vhost}'"),
            "type": "rabbit_quorum_queue",
            "virtual_host": vhost.as_str(),
        })
    });
    described.collect()
}
