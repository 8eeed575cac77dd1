//! Asks the leaders of queues in advance whether they would refuse a message. A publisher that sends a refused message
//! again would otherwise duplicate it in its other queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use posthouse_model::ids::QueueId;
use posthouse_model::name::Name;
use posthouse_queue::admission::limits::Capacity;
use posthouse_vhosts::queue::capacity::Room;
use posthouse_vhosts::queue::handle::QueueHandle;
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::cluster::requests::relay::{BRIEF_TIME, Command, Reply};
use crate::session::client::Client;

/// Returns the room in each queue; none if one is too full for the body, which counts as its refusal.
#[derive(Serialize, Deserialize)]
struct RefuseInAdvance {
    queues: Vec<u64>,
    body_bytes: u64,
}

impl Command for RefuseInAdvance {
    const NAME: &str = "refuse_in_advance";
    const IS_BULKY: bool = false;
    type Output = Option<Vec<(u64, Room)>>;
}

impl RefuseInAdvance {
    fn run(self, broker: &Broker) -> <Self as Command>::Output {
        let room_in = |queue: Arc<QueueHandle>| {
            let refuses =
                queue.lock().machine.queue().is_some_and(|queue| queue.refuse_in_advance(self.body_bytes));
            // Without room for a message that is not refused, the publisher would ask for ever.
            let room = Some(Room::of(&queue)).filter(|room| room.capacity().has_place_for(self.body_bytes));
            (!refuses).then_some((queue.id.0, room.unwrap_or(Room::UNLIMITED)))
        };
        self.queues.iter().filter_map(|id| broker.vhosts().queue_by_id(QueueId(*id))).map(room_in).collect()
    }
}

impl Client {
    /// Returns the capacity of each queue, or none if one of them refuses a body of this size. A queue whose leader
    /// does not answer counts as unlimited.
    pub fn ask_for_capacity(
        &self,
        queues: &[QueueId],
        body_bytes: u64,
    ) -> Reply<Option<BTreeMap<QueueId, Capacity>>> {
        let own = Name::truncated(&self.broker.settings().node_name);
        let mut by_leader: BTreeMap<Name, Vec<u64>> = BTreeMap::new();
        for id in queues {
            by_leader
                .entry(self.vhost.home_elsewhere(*id).unwrap_or_else(|| own.clone()))
                .or_default()
                .push(id.0);
        }
        let answers = join_all(by_leader.into_iter().map(|(leader, queues)| {
            self.broker.call_within(&leader, &RefuseInAdvance { queues, body_bytes }, BRIEF_TIME)
        }));
        let mut capacities: BTreeMap<_, _> = queues.iter().map(|id| (*id, Capacity::UNLIMITED)).collect();
        Reply::new(async move {
            for rooms in answers.await.into_iter().flatten() {
                capacities.extend(rooms?.into_iter().map(|(id, room)| (QueueId(id), room.capacity())));
            }
            Some(capacities)
        })
    }
}

/// Registers the handler of this module's command.
pub(crate) fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: RefuseInAdvance| Ok(command.run(broker)));
}
