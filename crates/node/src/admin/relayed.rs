//! Serves the commands of other nodes of the cluster (`relay.rs`).

use std::sync::Arc;

use posthouse_model::name::Name;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use super::links::{ListLinks, RestartLink};
use crate::admin::all_nodes::SignOfLife;
use crate::admin::all_nodes::actions::NodeAction;
use crate::admin::all_nodes::bindings::ListUnsharedBindings;
use crate::admin::all_nodes::clients::{ListClients, ListDisconnects};
use crate::admin::audit::SearchAudit;
use crate::admin::cluster::{self, FindHeir, Lead, ListReplicas, Rebalance};
use crate::admin::databases::{self, ListDatabases};
use crate::admin::descriptions::ListQueues;
use crate::admin::listings::cluster_queues::ListBuffered;
use crate::admin::listings::consumers::{ListSeats, ListSubscribers, ListUnsharedConsumers};
use crate::admin::listings::totals::CountTotals;
use crate::admin::listings::vhost_rows::ReportVhosts;
use crate::admin::messages::browse::Browse;
use crate::admin::messages::export_lines::{BeginExport, ExportPart};
use crate::admin::messages::relocate::Step;
use crate::admin::messages::scheduled::{
    CancelScheduled, CancelUnreplicated, ListScheduled, ListUnreplicated,
};
use crate::admin::messages::tailing::relayed::Catch;
use crate::admin::messages::unacknowledged::{ListHolders, ListUnacknowledged};
use crate::admin::mqtt::groups::{EndGroup, IsGroupEmpty};
use crate::admin::mqtt::sessions::{self, ReportSessions};
use crate::admin::queues::as_leader::{Count, Delete, ForgetOffset, Purge};
use crate::admin::queues::callers::HasCaller;
use crate::admin::queues::convert::Convert;
use crate::admin::queues::pause::SetPaused;
use crate::admin::queues::replicate::{self, HasConverted};
use crate::admin::queues::tracking::ListTracking;
use crate::admin::relay::{CallError, CallResult, Command, QueueCommand};
use crate::admin::schemas::CountValidations;
use crate::admin::topics::listing::MeasurePartitions;
use crate::admin::{AdminError, Result, listings};
use crate::broker::Broker;
use crate::broker::advertised::FindListeners;
use crate::broker::low_disks::DiskReport;
use crate::cluster::absence::mqtt_sessions::ReportAbsence;
use crate::cluster::remote::AwaitArrival;
use crate::cluster::remote::buffering::HasBuffered;
use crate::cluster::remote::capacity::{AwaitRoom, MeasureRoom};
use crate::cluster::remote::mqtt_clients::TakeMqttClients;
use crate::cluster::requests::format::{Output, Request};
use crate::cluster::requests::{Requests, Transport};
use crate::commit::Order;
use crate::log::relaying::LogRequest;
use crate::publish::quotas::sharing::QuotaReport;
use crate::publish::refusing::RefuseInAdvance;
use crate::repair::excerpts::{ListCompacted, ReadExcerpt};
use crate::repair::parting::VerifyReplica;
use crate::session::connections::claims::CountUsage;
use crate::session::logins::sharing::LoginReport;

/// Registers the handlers of this crate's commands for the leaders of queues.
fn serve_queue_commands(broker: &Arc<Broker>) {
    broker.serve_queue_command::<Browse>();
    broker.serve_queue_command::<BeginExport>();
    broker.serve_queue_command::<ExportPart>();
    broker.serve_queue_command::<Step>();
    broker.serve_queue_command::<Catch>();
    broker.serve_queue_command::<ListUnacknowledged>();
    broker.serve_queue_command::<ListScheduled>();
    broker.serve_queue_command::<CancelScheduled>();
    broker.serve_queue_command::<Convert>();
    broker.serve_queue_command::<SetPaused>();
    broker.serve_queue_command::<ListTracking>();
    broker.serve_as_leader(Count::run);
    broker.serve_as_leader(Purge::run);
    broker.serve_as_leader(Delete::run);
    broker.serve_as_leader(ForgetOffset::run);
}

/// Registers the handlers with which replicas repair each other.
fn serve_repairs(broker: &Arc<Broker>) {
    broker.serve_command(|broker, command: ReadExcerpt| Ok(command.run(broker)));
    broker.serve_command(|broker, command: ListCompacted| Ok(command.run(broker)));
    broker.serve_command(|broker, command: VerifyReplica| Ok(command.run(broker)));
}

/// Registers the handlers of its other commands.
fn serve_commands(broker: &Arc<Broker>) {
    broker.serve_command(|_, SignOfLife {}| Ok(true));
    broker.serve_command(|broker, CountTotals {}| Ok(CountTotals::run(broker)));
    broker.serve_command(|broker, CountValidations {}| Ok(CountValidations::run(broker)));
    broker.serve_command(|broker, ListDatabases {}| Ok(databases::own(broker)));
    broker.serve_command(|broker, ReportVhosts {}| Ok(ReportVhosts::run(broker)));
    broker.serve_command(|broker, command: ListDisconnects| Ok(command.run(broker)));
    broker.serve_command(|broker, command: SearchAudit| command.run(broker));
    broker.serve_command(|broker, ListLinks {}| Ok(broker.links().list()));
    broker.serve_command(|broker, command: RestartLink| {
        command.run(broker);
        Ok(())
    });
    broker.serve_command(|broker, command: MeasurePartitions| Ok(command.run(broker)));
    broker.serve_command(|broker, command: ListHolders| command.run(broker));
    broker.serve_command(|broker, command: ListSeats| command.run(broker));
    broker.serve_command(|broker, command: ListSubscribers| command.run(broker));
    broker.serve_command(|broker, command: ListUnsharedConsumers| command.run(broker));
    broker.serve_command(|broker, command: ListUnsharedBindings| Ok(command.run(broker)));
    broker.serve_command(|broker, command: ListBuffered| command.run(broker));
    broker.serve_command(|broker, command: ListClients| command.run(broker));
    broker.serve_command(|broker, command: ListUnreplicated| command.run(broker));
    broker.serve_command(|broker, command: CancelUnreplicated| command.run(broker));
    broker.serve_command(|broker, command: NodeAction| command.run(broker));
    broker.serve_command(|broker, ListQueues { vhost }| listings::own_queues(broker, &vhost));
    broker.serve_command(|broker, command: MeasureRoom| Ok(command.run(broker)));
    broker.serve_command(|broker, command: AwaitRoom| Ok(command.run(broker)));
    broker.serve_command(|broker, command: RefuseInAdvance| Ok(command.run(broker)));
    broker.serve_command(|broker, command: IsGroupEmpty| Ok(command.run(broker)));
    broker.serve_command(|broker, command: EndGroup| Ok(command.run(broker)));
    broker.serve_command(|broker, ReportAbsence { client }| Ok(broker.report_mqtt_absence(&client)));
    broker.serve_command(|broker, command: FindListeners| Ok(command.run(broker)));
    broker.serve_command(|broker, command: HasCaller| Ok(command.run(broker)));
    broker.serve_command(|broker, command: HasBuffered| Ok(command.run(broker)));
    broker.serve_command(|broker, command: AwaitArrival| Ok(command.run(broker)));
    broker.serve_command(|broker, ListReplicas| Ok(cluster::own_replicas(broker)));
    broker.serve_command(|broker, CountUsage(limited)| Ok(broker.connections().usage(&limited)));
    broker.serve_command(|broker, report: QuotaReport| {
        report.charge(broker);
        Ok(())
    });
    broker.serve_command(|broker, report: DiskReport| {
        report.run(broker);
        Ok(())
    });
    broker.serve_command(|broker, report: LoginReport| {
        report.run(broker);
        Ok(())
    });
    broker.serve_command(|broker, FindHeir| {
        Ok((!broker.connections().is_drained()).then(|| broker.nodes().own.0))
    });
    broker.serve_command(|broker, Rebalance| Ok(cluster::rebalance_here(broker.services())));
    broker
        .serve_command(|broker, Lead { group, node }| Ok(cluster::let_lead(broker.services(), group, &node)));
    broker.serve_command(|broker, HasConverted { vhost, queue }| {
        Ok(replicate::has_converted(broker, &vhost, &queue))
    });
    broker.serve_command(|broker, ReportSessions { vhost, client }| {
        sessions::own_reports(broker.vhosts(), broker.connections(), &vhost, &client)
    });
    broker.serve_command(|broker, order: TakeMqttClients| Ok(broker.give_up_mqtt_clients(&order)));
}

impl Broker {
    /// Lets the broker call other nodes. Their requests must be given to the result, which runs the handlers on the
    /// blocking threads of `runtime`.
    pub fn start_requests(self: &Arc<Self>, transport: Box<dyn Transport>, runtime: Handle) -> Arc<Requests> {
        let requests =
            Arc::new(Requests::new(Name::truncated(&self.settings().node_name), transport, runtime));
        // A node joins its cluster once.
        let _ = self.requests.set(requests.clone());
        serve_repairs(self);
        serve_queue_commands(self);
        serve_commands(self);
        self.register(Order::NAME, |broker, order: Order, _| order.run(broker));
        self.register(LogRequest::NAME, |broker, request: LogRequest, _| request.run(broker));
        requests
    }

    /// Sets the handler of a command, which may block. Does nothing on a standalone broker.
    #[inline]
    pub fn serve_command<C: Command>(
        self: &Arc<Self>,
        run: impl Fn(&Arc<Self>, C) -> Result<C::Output> + Send + Sync + 'static,
    ) {
        self.register(C::NAME, move |broker, command, _| run(broker, command).map_err(for_caller));
    }

    /// Sets a handler that returns `None` unless this node leads the command's queue.
    fn serve_as_leader<C: Command>(self: &Arc<Self>, run: fn(C, &Self) -> Option<C::Output>) {
        self.register(C::NAME, move |broker, command, _| run(command, broker).ok_or(CallError::NotLeader));
    }

    fn serve_queue_command<C: QueueCommand>(self: &Arc<Self>) {
        self.register(C::NAME, |broker, command: C, request| {
            let (vhost, name) = request.queue.as_ref().ok_or(CallError::Unsupported)?;
            let vhost = broker.vhost(vhost).map_err(|_| CallError::NotLeader)?;
            let queue = C::find(&vhost, name).filter(|queue| broker.serves(&vhost, queue));
            command.run(broker, &vhost, &queue.ok_or(CallError::NotLeader)?).map_err(for_caller)
        });
    }

    #[inline]
    fn register<C: DeserializeOwned, T: Serialize>(
        self: &Arc<Self>,
        name: &'static str,
        run: impl Fn(&Arc<Self>, C, &Request) -> CallResult<T> + Send + Sync + 'static,
    ) {
        let Some(requests) = self.requests.get() else { return };
        let broker = Arc::downgrade(self);
        let handler = move |mut request: Request| {
            let broker = broker.upgrade().ok_or(CallError::Unsupported)?;
            // The text is freed before the command waits for anything.
            let command = std::mem::take(&mut request.arguments).decode()?;
            Ok(Output::of(&run(&broker, command, &request)?)?)
        };
        requests.register(name, Arc::new(handler));
    }
}

fn for_caller(error: AdminError) -> CallError {
    match error {
        AdminError::Blocked(reason) => CallError::Blocked(reason),
        error => CallError::Failed(error.to_string()),
    }
}
