//! Bridges: forward messages between this broker and a remote MQTT broker, in both directions.
//!
//! Outgoing messages are buffered in the queues of an ordinary local session, [`local_session`], whether the link is up
//! or not. A link connects that session to a session at the remote broker and forwards packets between them, [`link`].
//! Acknowledgements are end to end, so no message is settled before it has arrived, and the bridge's task holds no
//! messages.

mod link;
mod local_session;
mod remote;

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use posthouse_model::backoff::Backoff;
use posthouse_model::lasting;
use posthouse_mqtt::bridge::forwarding::{LinkError, MAY_BE_MISSING};
use posthouse_mqtt::bridge::topics::Topics;
use posthouse_mqtt::packet::{Qos, RetainHandling, SubscribeOptions, Version};
use posthouse_mqtt::reason::Reason;
use posthouse_net::listen::{Inside, Server};
use posthouse_node::session::connections::bridges::BridgeInfo;
use posthouse_outbound::jitter::with_jitter;
use posthouse_tls::outgoing::OutgoingTls;
use tokio::time::{Instant, sleep};
use tracing::{debug, error, info, warn};

use crate::shared::{Mqtt, SessionLimits};

/// The settings of a bridge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BridgeSettings {
    /// Its name.
    pub name: String,
    /// The other broker's name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// TLS settings, if the remote broker uses TLS.
    pub tls: Option<OutgoingTls>,
    /// The protocol version used with the remote broker.
    pub version: Version,
    /// The client identifier at the remote broker.
    pub client_id: String,
    /// The user name at the remote broker.
    pub user: Option<String>,
    /// The file with the password.
    pub password_file: Option<PathBuf>,
    /// The local virtual host.
    pub vhost: String,
    /// The forwarded topics and their directions.
    pub topics: Topics,
    /// Maximum unacknowledged messages to the remote broker.
    pub window: u16,
    /// Limits on the messages buffered for the remote broker.
    pub limits: SessionLimits,
    /// The keep-alive interval in seconds.
    pub keep_alive_s: u16,
    /// The initial and the maximum delay between connection attempts.
    pub retry: RangeInclusive<Duration>,
    /// The topic at the remote broker that shows the link's state.
    pub notification_topic: Option<String>,
}

/// Returns a bridge's subscription options: messages do not loop back, and the retain flag is preserved.
fn subscribe_options(qos: Qos) -> SubscribeOptions {
    SubscribeOptions {
        qos,
        no_local: true,
        retain_as_published: true,
        retain_handling: RetainHandling::SendIfNew,
    }
}

/// The state of a bridge's task.
struct Bridge {
    mqtt: Arc<Mqtt>,
    inside: Inside,
    settings: BridgeSettings,
    info: Arc<BridgeInfo>,
    /// Whether the session here has the subscriptions of the settings.
    is_prepared: bool,
    /// Whether the session here is new, and none of its messages has gone to the other broker.
    is_new: bool,
    /// Whether the remote broker accepts the bridge flag in a 3.x CONNECT.
    knows_bridges: bool,
    /// Whether the remote session is known to have the subscriptions of the settings.
    is_subscribed: bool,
    /// Whether a message that was dropped to prevent a loop has been logged.
    has_logged_loop: bool,
    /// Whether the remote broker may have dropped retained messages. Later links show that too.
    may_lack_retained: bool,
}

/// Why a link ended, or could not be made.
struct LinkEnd {
    problem: String,
    /// Whether another connection has taken the session here over.
    is_taken_over: bool,
}

impl From<String> for LinkEnd {
    fn from(problem: String) -> Self {
        Self { problem, is_taken_over: false }
    }
}

impl From<LinkError> for LinkEnd {
    fn from(error: LinkError) -> Self {
        let is_taken_over = error == LinkError::Local(Reason::SESSION_TAKEN_OVER);
        Self { problem: error.to_string(), is_taken_over }
    }
}

/// Forwards messages until the server stops.
pub fn bridge(server: &mut Server, mqtt: &Arc<Mqtt>, settings: BridgeSettings) {
    let address = format!("{}:{}", settings.host, settings.port);
    let client_id = local_session::client_id(&settings.name);
    let info = Arc::new(BridgeInfo::new(&settings.name, &settings.vhost, &address, &client_id));
    mqtt.broker.connections().bridges().add(info.clone());
    mqtt.show_bridge(&info);
    let (is_prepared, is_new, knows_bridges, is_subscribed) = (false, false, true, false);
    let (mqtt, inside) = (mqtt.clone(), server.inside());
    let bridge = Bridge {
        mqtt,
        inside,
        settings,
        info,
        is_prepared,
        is_new,
        knows_bridges,
        is_subscribed,
        has_logged_loop: false,
        may_lack_retained: false,
    };
    server.run(lasting::task("bridge", bridge.run()));
}

impl Bridge {
    async fn run(mut self) {
        let mut backoff = Backoff::new(self.settings.retry.clone());
        loop {
            let began = Instant::now();
            // Boxed, so that a disconnected bridge uses little memory.
            let Err(LinkEnd { problem, is_taken_over }) = Box::pin(self.link()).await;
            if is_taken_over && self.mqtt.broker.is_in_cluster() {
                return self.yield_to_other_node();
            }
            let lasted = if self.info.link().is_up { began.elapsed() } else { Duration::ZERO };
            let retry_in = with_jitter(backoff.after(lasted));
            let bridge = &*self.settings.name;
            match self.info.set_down(&problem) {
                true => warn!(bridge, address = self.info.address, problem, ?retry_in, "bridge link down"),
                false => debug!(bridge, problem, ?retry_in, "bridge link still down"),
            }
            self.mqtt.show_bridge(&self.info);
            sleep(retry_in).await;
        }
    }

    /// Stops for good. All nodes share the session, so taking it back would mix the QoS 2 states of two remote
    /// sessions, and lose messages.
    fn yield_to_other_node(&self) {
        let problem = "another node has a bridge of this name: configure each bridge on one node only";
        error!(bridge = self.settings.name, problem, "bridge stopped");
        self.info.set_down(problem);
        self.mqtt.show_bridge(&self.info);
    }

    /// Connects and runs a link until it ends. Returns the reason.
    async fn link(&mut self) -> Result<std::convert::Infallible, LinkEnd> {
        if self.is_prepared && self.has_lost_subscriptions() {
            warn!(bridge = self.settings.name, "bridge queue or binding was deleted: it is declared again");
            self.is_prepared = false;
        }
        if !self.is_prepared {
            self.is_new |= !self.prepare().await?;
            self.is_prepared = true;
        }
        while let Some(pause) = self.mqtt.broker.external_pause() {
            self.info.set_down(pause);
            sleep(*self.settings.retry.start()).await;
        }
        let remote = self.connect().await?;
        let local = self.open(&remote.terms).await?;
        info!(bridge = self.settings.name, address = self.info.address, "bridge link up");
        let is_new = std::mem::take(&mut self.is_new) && remote.terms.session_present;
        self.info.set_up();
        if self.may_lack_retained {
            self.info.note_problem(MAY_BE_MISSING);
        }
        self.mqtt.show_bridge(&self.info);
        self.pass(local, remote, is_new).await
    }
}
