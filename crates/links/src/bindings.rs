//! Copies the bindings of a federated exchange upstream, as RabbitMQ does.
//!
//! They lead from the exchange there to an internal one, which feeds the link's queue. Nobody can list them by AMQP, so
//! each connection builds a second internal exchange, and then deletes the first. Stale bindings vanish without a gap.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use posthouse_amqp::method::Method;
use posthouse_link_plans::status::LinkRow;
use posthouse_link_plans::wanted::Binding;
use posthouse_model::exchange::ExchangeKind;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::headers::hops::{CLUSTER, HopFilter, VHOST};
use posthouse_model::name::Name;
use posthouse_model::sync::Mutex;
use posthouse_queue::topology::ExchangeRecord;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use crate::channel::Channel;
use crate::connection::{Connection, Failure};
use crate::preparing::{bind, declaration_of, finds, is_unknown_type};

/// The argument of a binding with a table for each link that it has crossed, the latest first.
const BOUND_FROM: &str = "x-bound-from";
const HOPS: &str = "hops";

/// The suffixes of the two internal exchanges.
const SUFFIXES: [&str; 2] = ["A", "B"];

/// How often the exchanges upstream are looked for. Their deletion takes the bindings along, and nobody is told.
/// Refused bindings are tried again as often.
const CHECK_PERIOD: Duration = Duration::from_secs(30);

/// Bindings that are sent before an answer is awaited.
const UNANSWERED_MAX: usize = 500;

/// The key of a binding, and its encoded arguments.
type Identity = (Name, Vec<u8>);

/// A binding with its arguments, and whether it is added or removed.
type Change<'a> = ((&'a Identity, &'a FieldTable), bool);

/// The bindings of one link on one connection.
pub(crate) struct Copies {
    connection: Arc<Connection>,
    wanted: watch::Receiver<Arc<[Binding]>>,
    filter: HopFilter,
    downstream: Name,
    upstream: ExchangeRecord,
    queue: String,
    /// The internal exchange in use, and its suffix.
    internal: (ExchangeRecord, &'static str),
    /// What it has.
    bound: BTreeMap<Identity, FieldTable>,
    /// What it lacks, because the link's user may not read those topics.
    refused: BTreeSet<Identity>,
    row: Arc<Mutex<LinkRow>>,
}

fn internal_exchange(queue: &str, suffix: &str, filter: Option<&HopFilter>) -> ExchangeRecord {
    ExchangeRecord {
        name: Name::truncated(&format!("{queue} {suffix}")),
        kind: if filter.is_some() { ExchangeKind::FederationUpstream } else { ExchangeKind::Fanout },
        durable: true,
        auto_delete: true,
        internal: true,
        arguments: filter.map(HopFilter::to_arguments).unwrap_or_default(),
    }
}

async fn delete(connection: &Arc<Connection>, queue: &str, suffix: &str) -> Result<(), Failure> {
    let exchange = &*internal_exchange(queue, suffix, None).name;
    finds(connection, &Method::ExchangeDelete { exchange, if_unused: false, nowait: false }).await.map(drop)
}

/// Deletes both internal exchanges of a link.
pub(crate) async fn delete_all(connection: &Arc<Connection>, queue: &str) -> Result<(), Failure> {
    delete(connection, queue, SUFFIXES[0]).await?;
    delete(connection, queue, SUFFIXES[1]).await
}

impl Copies {
    /// Binds the queue of a link, which exists. `lacks_type` is set once the upstream has refused the type
    /// `x-federation-upstream`; a fanout does as well, because the link applies the same filter.
    pub(crate) async fn build(
        connection: Arc<Connection>,
        queue: &str,
        (downstream, upstream, filter): (&ExchangeRecord, &str, &HopFilter),
        wanted: watch::Receiver<Arc<[Binding]>>,
        row: Arc<Mutex<LinkRow>>,
        lacks_type: &AtomicBool,
    ) -> Result<Self, Failure> {
        let mut copies = Self {
            connection,
            wanted,
            filter: filter.clone(),
            downstream: downstream.name.clone(),
            upstream: ExchangeRecord { name: Name::truncated(upstream), ..downstream.clone() },
            queue: queue.to_owned(),
            internal: (internal_exchange(queue, SUFFIXES[0], None), SUFFIXES[0]),
            bound: BTreeMap::new(),
            refused: BTreeSet::new(),
            row,
        };
        if !copies.exists(&copies.upstream).await? {
            Channel::open(&copies.connection).await?.call(&declaration_of(&copies.upstream, false)).await?;
        }
        let [first, second] = SUFFIXES;
        let has_first = copies.exists(&internal_exchange(queue, first, None)).await?;
        // If both exist, a cut has left one of them incomplete. The first is completed before the second may go.
        if !has_first || copies.exists(&internal_exchange(queue, second, None)).await? {
            copies.replace((second, first), has_first, lacks_type).await?;
        }
        if has_first {
            copies.replace((first, second), false, lacks_type).await?;
        }
        Ok(copies)
    }

    async fn exists(&self, exchange: &ExchangeRecord) -> Result<bool, Failure> {
        finds(&self.connection, &declaration_of(exchange, true)).await
    }

    /// Gives one internal exchange all bindings, and deletes the other.
    async fn replace(
        &mut self,
        (former, suffix): (&str, &'static str),
        exists: bool,
        lacks_type: &AtomicBool,
    ) -> Result<(), Failure> {
        let mut channel = Channel::open(&self.connection).await?;
        let exchange = loop {
            let filter = (!lacks_type.load(Ordering::Relaxed)).then_some(&self.filter);
            let exchange = internal_exchange(&self.queue, suffix, filter);
            match channel.call(&declaration_of(&exchange, exists)).await {
                Err(failure) if filter.is_some() && is_unknown_type(&failure) => {
                    lacks_type.store(true, Ordering::Relaxed);
                    channel = Channel::open(&self.connection).await?;
                }
                answer => break answer.map(|_| exchange)?,
            }
        };
        channel.call(&bind(&self.queue, &exchange.name, "")).await?;
        (self.internal, self.bound) = ((exchange, suffix), BTreeMap::new());
        self.update(channel, false).await?;
        delete(&self.connection, &self.queue, former).await
    }

    /// Follows the bindings here, until that fails.
    pub(crate) async fn follow(mut self) -> Failure {
        let mut check_at = Instant::now() + CHECK_PERIOD;
        loop {
            let step = async {
                match timeout_at(check_at, self.wanted.changed()).await {
                    Ok(Ok(())) => self.update(Channel::open(&self.connection).await?, false).await,
                    // The link is ending.
                    Ok(Err(_)) => std::future::pending().await,
                    Err(_) if self.exists(&self.upstream).await? && self.exists(&self.internal.0).await? => {
                        if !self.refused.is_empty() {
                            self.update(Channel::open(&self.connection).await?, true).await?;
                        }
                        check_at = Instant::now() + CHECK_PERIOD;
                        Ok(())
                    }
                    Err(_) => Err(Failure::of("an exchange of the link was deleted")),
                }
            };
            if let Err(failure) = step.await {
                return failure;
            }
        }
    }

    /// Adds the missing bindings, and then removes those that are gone.
    async fn update(&mut self, mut channel: Channel, retries_refused: bool) -> Result<(), Failure> {
        let all = self.wanted.borrow_and_update().clone();
        let copy = |(key, arguments): &Binding| {
            let (arguments, mut encoded) = (self.arguments_upstream(arguments)?, Vec::new());
            arguments.encode(&mut encoded);
            Some(((key.clone(), encoded), arguments))
        };
        let mut wanted: BTreeMap<_, _> = all.iter().filter_map(copy).collect();
        let mut refused = self.refused.clone();
        refused.retain(|binding| !retries_refused && wanted.contains_key(binding));
        let added = wanted
            .iter()
            .filter(|(binding, _)| !self.bound.contains_key(*binding) && !refused.contains(*binding));
        let removed = self.bound.iter().filter(|(binding, _)| !wanted.contains_key(*binding));
        let changes: Vec<_> =
            added.map(|binding| (binding, true)).chain(removed.map(|binding| (binding, false))).collect();
        for some in changes.chunks(UNANSWERED_MAX) {
            if self.change(&mut channel, some).await?.is_none() {
                continue;
            }
            for &change in some {
                match (self.change(&mut channel, &[change]).await?, change) {
                    (None, _) => {}
                    (Some(refusal), ((binding, _), true)) => {
                        self.report(binding, &refusal);
                        refused.insert(binding.clone());
                    }
                    // The next internal exchange will not have it.
                    (Some(refusal), (_, false)) => return Err(refusal),
                }
            }
        }
        wanted.retain(|binding, _| !refused.contains(binding));
        (self.bound, self.refused) = (wanted, refused);
        Ok(())
    }

    /// Makes changes up to the first whose topic is refused. Then it returns why, and replaces the closed channel.
    async fn change(
        &self,
        channel: &mut Channel,
        changes: &[Change<'_>],
    ) -> Result<Option<Failure>, Failure> {
        let (destination, source) = (self.internal.0.name.as_str(), self.upstream.name.as_str());
        for &(((key, _), arguments), is_added) in changes {
            let (routing_key, arguments, nowait) = (key.as_str(), arguments.clone(), true);
            channel.send(&match is_added {
                true => Method::ExchangeBind { destination, source, routing_key, nowait, arguments },
                false => Method::ExchangeUnbind { destination, source, routing_key, nowait, arguments },
            });
        }
        match channel.sync().await {
            Err(refusal) if refusal.is_of_topic() => {
                *channel = Channel::open(&self.connection).await?;
                Ok(Some(refusal))
            }
            answer => answer.map(|()| None),
        }
    }

    /// Shows a refusal as the link's last problem, and logs a new one.
    fn report(&self, binding: &Identity, refusal: &Failure) {
        let mut row = self.row.lock();
        row.error = Some(format!("the upstream has refused a binding, which is left out: {}", refusal.text));
        if !self.refused.contains(binding) {
            warn!(
                vhost = row.link.vhost,
                name = row.link.name,
                problem = refusal.text,
                "link leaves a binding out"
            );
        }
    }

    /// Returns the arguments of a binding's copy; none if it has used its hops, or has come from this upstream.
    fn arguments_upstream(&self, arguments: &FieldTable) -> Option<FieldTable> {
        let earlier = match arguments.get(BOUND_FROM) {
            Some(FieldValue::Array(earlier)) => &earlier[..],
            _ => &[],
        };
        let tables =
            earlier.iter().filter_map(|hop| if let FieldValue::Table(hop) = hop { Some(hop) } else { None });
        let is_upstream = |hop: &FieldTable| {
            let text = |name| hop.get(name).and_then(FieldValue::as_str);
            text(CLUSTER) == Some(&self.connection.cluster_name)
                && text(VHOST) == Some(&self.connection.endpoint.uri.vhost)
        };
        let left = tables
            .clone()
            .next()
            .map(|last| last.get(HOPS).and_then(FieldValue::as_int).unwrap_or(0).saturating_sub(1));
        let hops = left.unwrap_or(i64::MAX).min(self.filter.max_hops.min(i16::MAX as u64) as i64);
        if hops <= 0 || tables.clone().any(is_upstream) {
            return None;
        }
        let HopFilter { cluster, vhost, .. } = &self.filter;
        let exchange = format!("{vhost}:{} {}", self.downstream, self.internal.1);
        let texts = [(CLUSTER, cluster), (VHOST, vhost), ("exchange", &exchange)];
        let fields = texts.into_iter().map(|(name, text)| (name.to_owned(), FieldValue::string(text)));
        let hop = FieldValue::Table(FieldTable(
            fields.chain([(HOPS.to_owned(), FieldValue::I16(hops as i16))]).collect(),
        ));
        let mut copy =
            FieldTable(arguments.0.iter().filter(|(name, _)| name != BOUND_FROM).cloned().collect());
        copy.0.push((
            BOUND_FROM.to_owned(),
            FieldValue::Array([hop].into_iter().chain(earlier.iter().cloned()).collect()),
        ));
        Some(copy)
    }
}
