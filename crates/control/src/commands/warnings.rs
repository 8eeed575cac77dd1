//! Tells the operator of a cluster which nodes are missing in the result of a command.

use posthouse_node::broker::Broker;
use posthouse_node::broker::demoted::DEMOTED;
use posthouse_node::cluster::all_nodes::{minority_without, noting_silence};

use super::{Failure, Outcome};

/// Runs a command, and adds a missing majority and the silent nodes to its result. The command must not wait for nodes
/// to come back, because a node that is down is asked only once.
pub(super) fn naming_silent_nodes(
    broker: &Broker,
    run: impl FnOnce() -> Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    let (outcome, silent) = noting_silence(run);
    if silent.is_empty() {
        return outcome;
    }
    let down: Vec<&str> = silent.iter().filter(|node| node.is_down).map(|node| node.name.as_str()).collect();
    let majority = minority_without(broker, &down).map(|minority| minority.reason().to_owned());
    let nodes = silent.iter().map(|node| format!("no answer from {}: {}", node.name, node.reason));
    let warnings: Vec<String> = majority.into_iter().chain(nodes).collect();
    match outcome {
        Ok(Outcome::Done(value)) => Ok(Outcome::Partial { value, warnings }),
        Ok(Outcome::Partial { value, warnings: own }) => {
            Ok(Outcome::Partial { value, warnings: [warnings, own].concat() })
        }
        Err(failure) => {
            Err(Failure { text: format!("{} ({})", failure.text, warnings.join("; ")), ..failure })
        }
        other => other,
    }
}

/// Adds that the broker is demoted.
pub(super) fn naming_demotion(outcome: Outcome) -> Outcome {
    let (value, mut warnings) = match outcome {
        Outcome::Done(value) => (value, Vec::new()),
        Outcome::Partial { value, warnings } => (value, warnings),
        other => return other,
    };
    warnings.push(format!("{DEMOTED}: it refuses clients until cancel_demotion, and its changes stay here"));
    Outcome::Partial { value, warnings }
}
