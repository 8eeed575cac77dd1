//! Consumers of a deleted queue are cancelled by its leader, after its last deliveries. While the leader is out of
//! reach, their own node does that.

use super::Shards;
use crate::broker::Broker;

impl Broker {
    /// Cancels this node's consumers and `basic.get`s that wait for an unreachable leader of a deleted queue.
    pub fn cancel_stranded_consumers(&self) {
        let shards = self.shards.get().into_iter().flat_map(Shards::all);
        for shard in shards.filter(|shard| !shard.reaches_leader()) {
            let consumers: Vec<_> = shard.lock().wants.consumers.queues().collect();
            for (id, _) in
                consumers.into_iter().filter(|(_, queue)| self.vhosts().queue_by_id(*queue).is_none())
            {
                let waker = shard.lock().wants.wakers.get(&id).cloned();
                shard.change(|state| state.wants.detach(id));
                waker.inspect(|waker| waker.cancelled());
            }
        }
    }
}
