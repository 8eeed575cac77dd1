//! Serves the commands that operators have given to other nodes of the cluster (`relay.rs`).

use serde::Serialize;
use serde_json::value::RawValue;

use crate::admin::listings::consumers::{ListSeats, ListSubscribers};
use crate::admin::messages::browse::Browse;
use crate::admin::messages::export_lines::{BeginExport, ExportPart};
use crate::admin::messages::relocate::Step;
use crate::admin::messages::scheduled::{CancelScheduled, ListScheduled};
use crate::admin::messages::tailing::relayed::Catch;
use crate::admin::messages::unacknowledged::{ListHolders, ListUnacknowledged};
use crate::admin::queues::pause::SetPaused;
use crate::admin::queues::tracking::ListTracking;
use crate::admin::relay::{Answer, NodeQuery, QueueCommand, Request};
use crate::admin::{AdminError, Result};
use crate::broker::Broker;

type Serve = fn(&Broker, &Request<'_, &RawValue>) -> Option<Vec<u8>>;

const COMMANDS: &[(&str, Serve)] = &[
    (Browse::NAME, command::<Browse>),
    (BeginExport::NAME, command::<BeginExport>),
    (ExportPart::NAME, command::<ExportPart>),
    (Step::NAME, command::<Step>),
    (Catch::NAME, command::<Catch>),
    (ListUnacknowledged::NAME, command::<ListUnacknowledged>),
    (ListScheduled::NAME, command::<ListScheduled>),
    (CancelScheduled::NAME, command::<CancelScheduled>),
    (SetPaused::NAME, command::<SetPaused>),
    (ListTracking::NAME, command::<ListTracking>),
    (ListHolders::NAME, query::<ListHolders>),
    (ListSeats::NAME, query::<ListSeats>),
    (ListSubscribers::NAME, query::<ListSubscribers>),
];

/// Runs another node's request, and blocks as long as that takes. Returns the answer; `None` for an unknown command.
pub fn serve(broker: &Broker, request: &[u8]) -> Option<Vec<u8>> {
    let request: Request<'_, &RawValue> = serde_json::from_slice(request).ok()?;
    let (_, serve) = COMMANDS.iter().find(|(name, _)| *name == request.name)?;
    serve(broker, &request)
}

fn command<C: QueueCommand>(broker: &Broker, request: &Request<'_, &RawValue>) -> Option<Vec<u8>> {
    let command: C = serde_json::from_str(request.arguments.get()).ok()?;
    let (vhost, name) = request.queue.as_ref()?;
    let led = broker.vhost(vhost).ok().and_then(|vhost| {
        let queue = C::find(&vhost, name).filter(|queue| vhost.home_elsewhere(queue.id).is_none())?;
        (!broker.is_opening(&queue)).then_some((vhost, queue))
    });
    match led {
        Some((vhost, queue)) => answer(command.run(broker, &vhost, &queue)),
        None => serde_json::to_vec(&Answer::<()>::NotLeader).ok(),
    }
}

fn query<Q: NodeQuery>(broker: &Broker, request: &Request<'_, &RawValue>) -> Option<Vec<u8>> {
    answer(serde_json::from_str::<Q>(request.arguments.get()).ok()?.run(broker))
}

fn answer(result: Result<impl Serialize>) -> Option<Vec<u8>> {
    let answer = match result {
        Ok(output) => Answer::Done(output),
        Err(AdminError::Blocked(reason)) => Answer::Blocked(reason),
        Err(error) => Answer::Failed(error.to_string()),
    };
    serde_json::to_vec(&answer).ok()
}
