//! Searches the audit logs of all nodes.

use std::sync::Arc;

use posthouse_audit::search::{Page, Query, Share};
use posthouse_node::broker::Broker;
use posthouse_node::cluster::all_nodes::Inquiry;
use posthouse_node::cluster::requests::relay::Command;
use serde::{Deserialize, Serialize};

use crate::{AdminError, Result};

/// Searches the log of one node.
#[derive(Serialize, Deserialize)]
struct SearchAudit(Query);

impl Command for SearchAudit {
    const NAME: &str = "search_audit";
    type Output = Share;
}

impl SearchAudit {
    fn run(&self, broker: &Broker) -> Result<Share> {
        let off = || AdminError::Invalid("the audit log is off; audit.dir turns it on".to_owned());
        let log = broker.audit().ok_or_else(off)?;
        // So that an operator finds what has just happened.
        log.flush();
        let share = self.0.run(&broker.settings().node_name, log.dir());
        share.map_err(|problem| AdminError::Invalid(format!("the audit log cannot be read: {problem}")))
    }
}

/// Returns a page of the records of all nodes, or of the node that the query names. Other nodes without a log count as
/// silent. Blocks.
///
/// # Errors
/// The query is invalid, or the log of this node is off or cannot be read.
pub fn search(broker: &Broker, query: Query) -> Result<Page> {
    let command = SearchAudit(query.checked().map_err(AdminError::Invalid)?);
    let named = &command.0.node;
    let shares = if named.is_empty() {
        Inquiry::of_others(broker, &command).with_own(command.run(broker)?)
    } else if *named == broker.settings().node_name {
        vec![command.run(broker)?]
    } else if broker.other_names().iter().any(|node| node.as_str() == named) {
        let mut inquiry = Inquiry::new(broker);
        inquiry.ask(named, &command);
        inquiry.answers().into_iter().map(|(_, share)| share).collect()
    } else {
        return Err(AdminError::Invalid(format!("expected the name of a node, got {named:?}")));
    };
    Ok(command.0.merge(shares))
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: SearchAudit| command.run(broker));
}

/// The last record on disk of this node's audit log, as `posthouse audit verify --head` takes it; none if the log
/// is off or empty. Never blocks.
pub fn audit_head(broker: &Broker) -> Option<String> {
    let head = broker.audit()?.status().head;
    (head.number > 0).then(|| head.to_string())
}
