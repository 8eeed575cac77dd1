//! Lets an operator of any node see and control the whole cluster.
//!
//! An [`Inquiry`] asks other nodes at once, and does without those that do not answer. The operator is told which ones
//! they were: [`noting_silence`] collects them for a whole command or HTTP call, however many inquiries that takes.

pub(crate) mod inquiry;
pub mod probing;

use std::cell::RefCell;

use posthouse_model::name::Name;

use crate::actions::AdminError;
use crate::broker::Broker;
use crate::broker::condition::Minority;
use crate::cluster::requests::relay::CallError;
pub(super) use inquiry::SignOfLife;
pub use inquiry::{Inquiry, PendingAnswer};

/// A node whose part of an answer or action is missing.
#[derive(Clone, Debug)]
pub struct SilentNode {
    /// Its name.
    pub name: Name,
    /// Why its part is missing.
    pub reason: String,
    /// Whether it gave no sign of life. Otherwise it is starting, has an older version, or has reported an error.
    pub is_down: bool,
}

thread_local! {
    /// The silent nodes of the operator's request that this thread is serving.
    static SILENT: RefCell<Option<Vec<SilentNode>>> = const { RefCell::new(None) };
}

/// Serves an operator's request, and returns the nodes that did not answer. A node that is down is waited for once.
pub fn noting_silence<T>(serve: impl FnOnce() -> T) -> (T, Vec<SilentNode>) {
    /// The thread serves other requests later, also after a panic.
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            SILENT.set(None);
        }
    }
    let _reset = Reset;
    SILENT.set(Some(Vec::new()));
    (serve(), silent_nodes())
}

/// The nodes that have not answered so far within [`noting_silence`], by name.
pub fn silent_nodes() -> Vec<SilentNode> {
    SILENT.with_borrow(Clone::clone).unwrap_or_default()
}

/// Fails unless all other nodes have answered. A listing can do without a node, but an action is incomplete.
///
/// # Errors
/// Names the nodes without an answer.
pub fn check_confirmed<T>(broker: &Broker, answers: &[(Name, T)]) -> Result<(), AdminError> {
    let silent = broker.other_names().into_iter().filter(|node| answers.iter().all(|(of, _)| of != node));
    let silent: Vec<_> = silent.map(|node| node.to_string()).collect();
    if silent.is_empty() { Ok(()) } else { Err(AdminError::Unconfirmed(silent)) }
}

/// The majority that is missing while these nodes are down. [`Broker::minority`] follows only after some seconds.
pub fn minority_without(broker: &Broker, down: &[&str]) -> Option<Minority> {
    let (membership, nodes) = (broker.membership()?, broker.nodes());
    let voters = nodes.names.iter().filter(|(_, name)| !membership.is_joining(name));
    let (absent, present): (Vec<_>, Vec<_>) = voters.partition(|(_, name)| down.contains(&name.as_str()));
    (present.len() <= absent.len()).then_some(Minority::InCluster).or(broker.minority())
}

/// Whether a node has given no sign of life within [`noting_silence`].
fn is_down(node: &str) -> bool {
    SILENT.with_borrow(|silent| silent.iter().flatten().any(|known| known.is_down && *known.name == *node))
}

fn note_silence(name: &Name, error: &CallError) {
    let is_down = matches!(error, CallError::Unreachable | CallError::Lost | CallError::TimedOut(_));
    let node = SilentNode { name: name.clone(), reason: error.to_string(), is_down };
    SILENT.with_borrow_mut(|silent| {
        let Some(silent) = silent else { return };
        match silent.binary_search_by(|known| known.name.cmp(name)) {
            Ok(at) => silent[at] = node,
            Err(at) => silent.insert(at, node),
        }
    });
}
