//! Runs operators' commands on the leaders of queues.

use std::sync::Arc;

use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::vhost::VirtualHost;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Requests;
use super::format::{Output, Request, decode};
use super::relay::{CallError, CallResult, LeaderCall, WORK_TIME, begin_call, out_of_reach};
use super::serving::{for_caller, register};
use crate::actions::{Result, find_vhost};
use crate::broker::Broker;
use crate::cluster::all_nodes::probing::{check_majority, probe_home};
use crate::cluster::queues::unshared::node_of_unshared;

/// An operator's command for the leader of a queue.
pub trait QueueCommand: Serialize + DeserializeOwned + 'static {
    /// Its name between nodes.
    const NAME: &str;
    /// Whether it may be sent again when its answer was lost.
    const IS_REPEATABLE: bool = true;
    /// Whether it fails if the queue's node is silent for a second. Work that is under way is more patient.
    const IS_PROBED: bool = true;
    /// Its result.
    type Output: Serialize + DeserializeOwned;

    /// The queue that it is for.
    fn find(vhost: &VirtualHost, name: &str) -> Option<Arc<QueueHandle>> {
        vhost.find_queue(name)
    }

    /// Carries it out on the leader.
    fn run(&self, broker: &Broker, vhost: &VirtualHost, queue: &Arc<QueueHandle>) -> Result<Self::Output>;

    /// Registers its handler.
    fn serve(broker: &Arc<Broker>) {
        register(broker, Self::NAME, |broker, command: Self, request| {
            let (vhost, queue) = find_led(broker, request, Self::find)?;
            command.run(broker, &vhost, &queue).map_err(for_caller)
        });
    }
}

/// Runs a command on the leader of a queue, which may be this node. Blocks, and waits for one election.
#[inline]
pub fn on_leader<C: QueueCommand>(
    broker: &Broker,
    vhost: &str,
    name: &str,
    command: &C,
) -> Result<C::Output> {
    let host = find_vhost(broker.vhosts(), vhost)?;
    let queue = C::find(&host, name);
    let is_elsewhere = || queue.as_ref().is_none_or(|queue| !broker.serves(&host, queue));
    let Some(requests) = broker.requests.get().filter(|_| is_elsewhere()) else {
        return command.run(broker, &host, &queue.ok_or_else(|| BrokerError::no_queue(vhost, name))?);
    };
    let request = Request::new(C::NAME, command);
    let call =
        QueueCall { host, name, queue, request, is_probed: C::IS_PROBED, is_repeatable: C::IS_REPEATABLE };
    let (node, result) = call.send(broker, requests)?;
    decode(result).map_err(|error| error.on(&node))
}

/// A [`QueueCommand`] without its type, so that the code which sends it is compiled once.
struct QueueCall<'a> {
    host: Arc<VirtualHost>,
    name: &'a str,
    /// Absent if this node does not know it.
    queue: Option<Arc<QueueHandle>>,
    request: CallResult<Request>,
    is_probed: bool,
    is_repeatable: bool,
}

impl QueueCall<'_> {
    /// Returns the node that was asked last, and its answer.
    fn send(self, broker: &Broker, requests: &Arc<Requests>) -> Result<(Name, CallResult<Output>)> {
        let Self { host, name, queue, request, is_probed, is_repeatable } = self;
        let vhost = host.name();
        let request =
            request.map(|request| Request { queue: Some((vhost.to_string(), name.to_owned())), ..request });
        let Some(queue) = queue else {
            let node =
                node_of_unshared(broker, vhost, name).ok_or_else(|| BrokerError::no_queue(vhost, name))?;
            let result = begin_call(requests, &node, request, WORK_TIME).wait();
            return Ok((node, result));
        };
        if is_probed {
            probe_home(broker, &host, &queue)?;
        } else {
            check_majority(broker, &queue)?;
        }
        let call = LeaderCall { is_repeatable, ..LeaderCall::new(requests, &host, &queue) };
        match requests.begin(call.send(request, WORK_TIME)).wait() {
            (leader, Err(CallError::NotLeader | CallError::Unreachable | CallError::UnknownNode)) => {
                Err(out_of_reach(&queue, &leader).into())
            }
            answer => Ok(answer),
        }
    }
}

/// Finds the queue of a request, if this node leads it.
fn find_led(
    broker: &Broker,
    request: &Request,
    find: fn(&VirtualHost, &str) -> Option<Arc<QueueHandle>>,
) -> CallResult<(Arc<VirtualHost>, Arc<QueueHandle>)> {
    let (vhost, name) = request.queue.as_ref().ok_or(CallError::Unsupported)?;
    let vhost = broker.vhost(vhost).map_err(|_| CallError::NotLeader)?;
    let queue = find(&vhost, name).filter(|queue| broker.serves(&vhost, queue));
    Ok((vhost, queue.ok_or(CallError::NotLeader)?))
}
