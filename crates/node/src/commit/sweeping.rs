//! Finishes the commits that their coordinators have left unfinished, from the places that this node leads.

use std::sync::Arc;
use std::time::Duration;

use posthouse_vhosts::commit::book::{Book, Overdue};
use posthouse_vhosts::commit::parts::{Head, Place};
use posthouse_vhosts::database::Databases;
use tracing::warn;

use super::coordinating::{request_of, send};
use super::{Answer, Step};
use crate::broker::Broker;
use crate::cluster::requests::relay::{BRIEF_TIME, CallError};

/// A node that is still unknown after this time has left the cluster. Earlier it may just have joined.
const UNKNOWN_TIME: Duration = Duration::from_secs(60);

/// When an undecided commit is logged.
const WARNING_AGES: std::ops::Range<Duration> = Duration::from_secs(30)..Duration::from_secs(31);

/// The books that this node has, as a leader or as a follower.
fn books(broker: &Broker) -> impl Iterator<Item = (Place, &Book)> {
    let of_databases = broker.services().databases().into_iter().flat_map(Databases::all_groups);
    let of_groups = broker.services().groups().into_iter().chain(of_databases).flat_map(|groups| {
        let book = |group| Some((Place::Group(group), groups.lanes().book(group)?));
        groups.lanes().groups().filter_map(book)
    });
    let own = broker.shards.get().zip(broker.commits.get());
    own.map(|(shards, commits)| (shards.own_place(), &commits.book)).into_iter().chain(of_groups)
}

/// The memory that the notes of unfinished commits take on this node.
pub(crate) fn unfinished_bytes(broker: &Broker) -> usize {
    books(broker).map(|(_, book)| book.bytes()).sum()
}

/// Starts a task for each overdue note. Called several times a second.
pub(crate) fn sweep(broker: &Arc<Broker>) {
    let Some((shards, requests)) = broker.shards.get().zip(broker.requests.get()) else { return };
    for (place, book) in books(broker) {
        for note in book.overdue() {
            if shards.at(broker, place).is_some_and(|shard| shard.is_served_here(broker)) {
                requests.spawn(finish(broker.clone(), place, note));
            }
        }
    }
}

async fn finish(broker: Arc<Broker>, own: Place, Overdue { id, head, age }: Overdue) {
    let broker = &*broker;
    let is_settled = age > UNKNOWN_TIME && broker.minority().is_none();
    // A node that has left has taken its log along, and gives the answer `absent`.
    let ask = async |place: Place, step: Step, absent: Answer| {
        let Ok(request) = request_of(place, step) else { return Answer::Later };
        match send(broker, place, &request, BRIEF_TIME).await {
            Err(CallError::UnknownNode) if is_settled && matches!(place, Place::Node(_)) => absent,
            answer => answer.unwrap_or(Answer::Later),
        }
    };
    match head {
        Head::Prepared { decider } => match ask(decider, Step::Ask { id }, Answer::Refused).await {
            Answer::Later if WARNING_AGES.contains(&age) => {
                warn!(id, ?decider, "a transaction waits for the node, group or database that decides it");
            }
            Answer::Later => {}
            answer => {
                _ = ask(own, Step::Finish { id, is_committed: answer == Answer::Done }, Answer::Done).await
            }
        },
        Head::Committed { coordinator, others } => {
            let mut is_done = true;
            for place in others {
                is_done &=
                    ask(place, Step::Finish { id, is_committed: true }, Answer::Done).await == Answer::Done;
            }
            if is_done && ask(coordinator, Step::Await { id }, Answer::Done).await == Answer::Done {
                ask(own, Step::Forget { id }, Answer::Done).await;
            }
        }
    }
}
