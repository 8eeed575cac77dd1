//! Runs the [review] of all ledgers, and adds the configured limits that a virtual host cannot measure by itself.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use posthouse_node::broker::Broker;
use posthouse_node::session::connections::{Limited, LimitedUse, count_limited};
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::limits::{Kind, Tally, review};
use posthouse_vhosts::vhost::VirtualHost;

/// The connections and channels that all nodes have under limits. A review never waits for another node.
#[derive(Default)]
pub(super) struct Reviews {
    known: Vec<LimitedUse>,
    asked: Option<Pin<Box<Reply<Vec<LimitedUse>>>>>,
}

impl Reviews {
    pub(super) fn run(&mut self, broker: &Arc<Broker>) {
        let asked = self.asked.get_or_insert_with(|| Box::pin(count_limited(broker)));
        if let Poll::Ready(known) = asked.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            (self.known, self.asked) = (known, None);
        }
        let vhosts = broker.vhosts().list();
        review(broker.services().ledger(), &vhosts, &mut |vhost, tally| match vhost {
            Some(vhost) => self.of_vhost(vhost, tally),
            None => {
                self.of_users(broker, tally);
                of_node(broker, &vhosts, tally);
            }
        });
    }

    fn of_vhost(&self, vhost: &VirtualHost, tally: &mut Tally) {
        if let Some(max) = vhost.max_connections() {
            let wanted = Limited::VhostConnections(vhost.name().to_string());
            let open = self.known.iter().find(|known| known.of == wanted).map_or(0, |known| known.open);
            tally.fill(Kind::Connections, "", open.into(), max.into());
        }
        if let Some(max) = vhost.max_scheduled_messages() {
            let own = vhost.schedule().map_or(0, |schedule| schedule.messages());
            tally.fill(Kind::ScheduledMessages, "", own + vhost.account().scheduled_beside(false), max);
        }
    }

    fn of_users(&self, broker: &Broker, tally: &mut Tally) {
        for LimitedUse { of, open, max } in &self.known {
            let (kind, user) = match of {
                Limited::UserConnections(user) => (Kind::UserConnections, user),
                Limited::UserChannels(user) => (Kind::UserChannels, user),
                Limited::VhostConnections(_) | Limited::SoleName(..) => continue,
            };
            tally.fill(kind, user, (*open).into(), (*max).into());
        }
        for (identity, max) in broker.authorities().stored_limits() {
            let used = broker.accounts().of(&identity.user).stored_bytes();
            tally.fill(Kind::UserStoredBytes, &identity.user, used, max);
        }
    }
}

fn of_node(broker: &Broker, vhosts: &[Arc<VirtualHost>], tally: &mut Tally) {
    let (settings, connections) = (broker.settings(), broker.connections());
    let (limits, churn) = (&settings.defaults.limits, connections.churn());
    let exchanges = vhosts.iter().map(|vhost| vhost.with_topology(|topology| topology.exchange_count()));
    let channels = churn.channels_opened.saturating_sub(churn.channels_closed) as usize;
    let of_protocol = |name, max| (Kind::Connections, name, connections.limited_count_of(name), max);
    for (kind, object, used, max) in [
        (Kind::Vhosts, "", vhosts.len(), limits.vhosts),
        (Kind::Queues, "", vhosts.iter().map(|vhost| vhost.queue_count()).sum(), limits.queues),
        (Kind::Exchanges, "", exchanges.sum(), limits.exchanges),
        (Kind::Channels, "", channels, limits.channels),
        (Kind::Connections, "", connections.count(), Some(settings.max_connections)),
        of_protocol("mqtt", limits.mqtt_connections),
        of_protocol("openwire", limits.openwire_connections),
        of_protocol("stomp", limits.stomp_connections),
        of_protocol("stream", limits.stream_connections),
    ] {
        if let Some(max) = max {
            tally.fill(kind, object, used as u64, max.into());
        }
    }
}
