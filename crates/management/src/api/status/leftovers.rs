//! The problems of parked messages, and of links whose user is deleted.

use std::collections::BTreeSet;

use posthouse_link_plans::authors::Author;
use posthouse_vhosts::schedule::parking::Cause;
use serde_json::{Value, json};

use crate::http::request::call::Call;

/// Reports the messages that this node has parked, by virtual host and cause.
pub(super) fn parked(call: &Call<'_>) -> Vec<Value> {
    let mut problems = Vec::new();
    for vhost in call.broker().vhosts().list() {
        let (name, schedules) = (vhost.name().as_str(), vhost.schedules());
        for cause in Cause::ALL {
            let count: usize = schedules.iter().map(|schedule| schedule.parking.lock().count(cause)).sum();
            if count > 0 && call.sees(name) {
                problems.push(json!({"problem": "parked", "vhost": name, "reason": cause, "count": count}));
            }
        }
    }
    problems
}

/// Reports the shovels and upstreams of deleted users that have links on this node.
pub(super) fn orphaned_links(call: &Call<'_>) -> Vec<Value> {
    let (broker, rows) = (call.broker(), call.parts().links.list());
    let parameters = rows.into_iter().map(|row| [row.link.vhost, row.link.component, row.link.name]);
    let problem = |[vhost, component, name]: [String; 3]| {
        let author = Author::of(&*broker.vhost(&vhost).ok()?, &component, &name)?;
        let is_shown = || crate::api::objects::links::may_see(call) && call.sees(&vhost);
        (author.is_deleted(broker.authorities()) && is_shown()).then(|| {
            let user = author.user;
            json!({"problem": "orphaned_link", "vhost": vhost, "component": component, "name": name, "user": user})
        })
    };
    BTreeSet::from_iter(parameters).into_iter().filter_map(problem).collect()
}
