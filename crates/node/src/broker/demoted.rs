//! A broker whose standby is promoted is *demoted* first: its nodes refuse clients as drained ones do, and leave
//! everything outside them alone. The mark is a global parameter, so it survives restarts, and reaches all nodes.
//!
//! Messages that move by themselves, such as dead letters, may go on: a standby has each of them at every cut.

use std::time::{Duration, Instant};

use posthouse_model::errors::BrokerError;
use posthouse_storage::meta::MetaError;
use posthouse_vhosts::database::Databases;
use posthouse_vhosts::definitions::records;
use tracing::{info, warn};

use crate::broker::Broker;
use crate::session::connections::Absence;

/// The name of the parameter. Its value is the name of the standby.
pub const PARAMETER: &str = "demoted_for_standby";

/// Why a demoted broker refuses a request.
pub const DEMOTED: &str = "this broker was demoted, and its standby has taken its place";

/// How long a cancellation waits for the standby, which retries at least every five seconds.
const FOLLOWER_TIME: Duration = Duration::from_secs(6);

/// How often it checks for that.
const FOLLOWER_CHECK: Duration = Duration::from_millis(20);

/// Whether an entry of the global parameters is the mark.
pub fn is_mark(key: &[u8], value: &[u8]) -> bool {
    records::read_global_parameter(key, value).is_ok_and(|(name, _)| name == PARAMETER)
}

impl Broker {
    /// Whether the broker is demoted.
    pub fn is_demoted(&self) -> bool {
        self.parameters().look(PARAMETER, |_| ()).is_some()
    }

    /// Makes this node refuse clients if the broker is demoted, and else accept them. Returns whether it is.
    pub fn follow_demotion(&self) -> bool {
        let (is_demoted, connections) = (self.is_demoted(), self.connections());
        match (connections.set_absent(Absence::Demoted, is_demoted), is_demoted) {
            (true, true) => {
                warn!(
                    "{DEMOTED}: clients are refused; to make it the new standby, stop it, run posthouse ctl reset, and \
                     start it with --standby-of"
                );
                connections.close(|_| true, &BrokerError::Drained);
            }
            (true, false) => info!("the demotion is cancelled: clients are accepted"),
            (false, _) => {}
        }
        is_demoted
    }
}

/// The name of the standby for which it is demoted.
pub fn demoted_for(broker: &Broker) -> Option<String> {
    broker.parameters().look(PARAMETER, |name| name.as_str().unwrap_or_default().to_owned())
}

/// Whether this node is demoted, and takes no message any more: neither from a client, nor from a database that the
/// standby shares.
pub fn is_quiet(broker: &Broker) -> bool {
    let shares_database = || broker.services().databases().is_some_and(Databases::owns_external);
    broker.follow_demotion() && broker.connections().count() == 0 && !shares_database()
}

/// Demotes the broker for a standby, or without one undoes that. Returns whether that is a change.
///
/// # Errors
/// It cannot be stored, or the broker is demoted for another standby.
pub fn set_demoted(broker: &Broker, standby: Option<&str>) -> Result<bool, DemotionError> {
    let known = demoted_for(broker);
    match (standby, &known) {
        (Some(standby), Some(other)) if standby != other => {
            return Err(DemotionError::Other(other.clone()));
        }
        (Some(standby), _) => {
            broker.parameters().put(broker.store(), broker.events(), PARAMETER, standby.into())
        }
        (None, _) => _ = broker.parameters().remove(broker.store(), broker.events(), PARAMETER),
    }
    broker.store().meta().flush()?;
    broker.follow_demotion();
    Ok(known.is_some() != standby.is_some())
}

/// Records the request of a standby that is not being promoted.
pub fn note_follower(broker: &Broker, standby: &str) {
    if demoted_for(broker).as_deref() == Some(standby) {
        *broker.condition.followed_at.lock() = Some(Instant::now());
    }
}

/// Waits for proof that the standby has not taken this broker's place: its next request. A notice of the promotion
/// would prove less, because it can be lost, and a forced promotion sends none.
///
/// # Errors
/// The broker is demoted, and no such request arrives within a few seconds.
pub fn check_not_replaced(broker: &Broker) -> Result<(), DemotionError> {
    let since = Instant::now();
    while let Some(standby) =
        demoted_for(broker).filter(|_| *broker.condition.followed_at.lock() < Some(since))
    {
        if since.elapsed() > FOLLOWER_TIME {
            return Err(DemotionError::Replaced(standby));
        }
        std::thread::sleep(FOLLOWER_CHECK);
    }
    Ok(())
}

/// Why a demotion has failed.
#[derive(Debug, thiserror::Error)]
pub enum DemotionError {
    /// Two standbys must not both take its place.
    #[error("the broker is demoted for the standby {0}")]
    Other(String),
    /// Two brokers must not both confirm messages.
    #[error(
        "the standby {0} no longer follows this broker, and may have taken its place: both would confirm messages; \
         if it is stopped for good, use cancel_demotion --force"
    )]
    Replaced(String),
    /// The mark may not be stored.
    #[error(transparent)]
    Meta(#[from] MetaError),
}
