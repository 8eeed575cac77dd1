//! One run on queues, in either protocol.

use std::thread::Scope;

use anyhow::{Context, Result};
use posthouse_amqp::method::Method;
use posthouse_model::field::FieldTable;

use super::flags::QueueArgs;
use crate::ahead::Ahead;
use crate::amqp::run::Outcome;
use crate::consuming::{Consumes, Consuming, Seen};
use crate::load::{Load, Sides};
use crate::modes::idle::{self, Objects};
use crate::phases::Handles;
use crate::publishing::{Published, Publishes, Publishing};
use crate::repeated::Repeated;
use crate::results::tally::{Verdict, judge};
use crate::window::Window;
use posthouse_client::amqp_client::Client;
use posthouse_client::socket::Socket;

/// Opens the connections of a protocol.
pub(crate) trait Protocol {
    /// A publishing connection.
    type Publisher: Publishes + Send + 'static;
    /// A consuming connection.
    type Consumer: Consumes + Send + 'static;

    /// Connects the producer of this number, and prepares its messages.
    fn publisher(&self, args: &QueueArgs, number: usize) -> Result<(Self::Publisher, Repeated)>;

    /// Connects the consumer of this number.
    fn consumer(&self, args: &QueueArgs, number: usize) -> Result<Self::Consumer>;

    /// Connects and logs in.
    fn idle(&self) -> Result<Socket>;
}

/// Runs the workload against its broker.
pub(crate) fn run(protocol: &impl Protocol, args: &QueueArgs) -> Result<Outcome> {
    let mut client = Client::open(&args.uri)?;
    // An earlier run with this name may have left messages.
    delete_queues(&mut client, args)?;
    (0..args.queues).try_for_each(|number| declare_queue(&mut client, &args.queue_of(number)))?;
    let load = &Load::new(&args.load, args.producers, args.consumers);
    let outcome = load.run(&Run { protocol, args, load, readers: &vec![1; args.producers] });
    let deleted = delete_queues(&mut client, args);
    client.close();
    let outcome = outcome?;
    deleted.context("deleting the queues of the run")?;
    Ok(outcome)
}

/// Opens `n` connections one after the other and holds them.
pub(crate) fn connections(protocol: &impl Protocol, args: &QueueArgs, n: usize) -> Result<Objects> {
    idle::hold(n, args.load.broker_pid, args.load.seconds, |_| protocol.idle())
}

/// It is durable also for transient messages, because RabbitMQ 4 refuses other queues by default.
fn declare_queue(client: &mut Client, queue: &str) -> Result<()> {
    let declare = Method::QueueDeclare {
        queue,
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        nowait: false,
        arguments: FieldTable::default(),
    };
    client.call(&declare, |m| matches!(m, Method::QueueDeclareOk { .. }).then_some(()))
}

fn delete_queues(client: &mut Client, args: &QueueArgs) -> Result<()> {
    (0..args.queues).try_for_each(|number| {
        let queue = &args.queue_of(number);
        let delete = Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false };
        client.call(&delete, |m| matches!(m, Method::QueueDeleteOk { .. }).then_some(()))
    })
}

struct Run<'a, P> {
    protocol: &'a P,
    args: &'a QueueArgs,
    load: &'a Load<'a>,
    /// How many consumers get each message, by producer.
    readers: &'a [u64],
}

impl<P: Protocol> Sides for Run<'_, P> {
    fn spawn_consumers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Seen>> {
        let connect =
            |number| Consuming::new(self.protocol.consumer(self.args, number)?, self.load.consuming(number));
        let all = (0..self.args.consumers).map(connect).collect::<Result<_>>()?;
        Ok(self.load.phases().spawn(scope, all, Consuming::finish))
    }

    fn spawn_publishers<'s>(&'s self, scope: &'s Scope<'s, '_>) -> Result<Handles<'s, Published>> {
        let connect = |number| {
            let (publisher, messages) = self.protocol.publisher(self.args, number)?;
            let ahead = self.args.ahead.map(|max| Ahead::new(max.get(), self.readers));
            Publishing::new(
                publisher,
                messages,
                self.load.publishing(number, self.args.confirm.map(Window::new), ahead),
            )
        };
        let all = (0..self.args.producers).map(connect).collect::<Result<_>>()?;
        Ok(self.load.phases().spawn(scope, all, Publishing::finish))
    }

    fn readers_of(&self, producer: usize) -> u64 {
        self.readers[producer]
    }

    fn confirms(&self) -> bool {
        self.args.confirm.is_some()
    }

    fn verdict(&self, published: &[Published], seen: &[Seen]) -> Verdict {
        let (mut total, queues) = (Verdict::default(), self.args.queues);
        for (producer, of) in published.iter().enumerate() {
            for queue in 0..queues {
                let consumers = seen.iter().skip(queue).step_by(queues);
                let streams: Vec<_> = consumers.map(|seen| &seen.streams[producer]).collect();
                let sent =
                    if producer % queues == queue { (of.sent - of.refused, of.refused) } else { (0, 0) };
                total.add(judge(&streams, Some(sent)));
            }
        }
        total
    }
}
