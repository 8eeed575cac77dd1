//! Binds to recent-history exchanges in a cluster.
//!
//! Nodes learn of a binding one after another, so a message of that moment could miss both the history and the binding.
//! A claim holds up the exchange's publishers until all nodes have the binding, and its queues have the history.

use std::time::{Duration, Instant};

use posthouse_model::errors::BrokerError;
use posthouse_queue::topology::BindingRecord;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::reply::Reply;
use posthouse_vhosts::vhost::claims::{CLAIM_TIME, Claim, Uses};

use crate::publish::lazy::LazyPublishing;
use crate::session::client::Client;
use crate::session::permissions::Operation;

/// How often the end of a binding is checked for. Notifications go to the session, which may have ended.
const POLL_TIME: Duration = Duration::from_millis(2);

/// The claim that a binding needs, if any.
#[derive(Debug)]
pub struct HistoryClaim(Option<Box<dyn Claim>>);

impl Client {
    /// Requests the claim for [`Self::bind_claimed`]. Only a new, permitted binding to a history has to wait for it.
    pub fn claim_history(&mut self, binding: &BindingRecord) -> Reply<HistoryClaim> {
        let is_replayed = self.vhost.with_topology(|topology| {
            topology.history_length(&binding.source).is_some() && !topology.has_binding(binding)
        });
        let is_needed = is_replayed && self.may(Operation::Bind(binding));
        let Some(claims) = self.broker.exchange_claims.get().filter(|_| is_needed) else {
            return Reply::ready(HistoryClaim(None));
        };
        let uses = Uses { replayed: Some(binding.source.clone()), ..Uses::default() };
        claims.claim(self.vhost.name(), uses).map(|claim| HistoryClaim(Some(claim)))
    }

    /// Like [`Self::bind`], and no message of another node is missed or overtakes the history.
    ///
    /// # Errors
    /// An end of the binding does not exist, or the user may not bind.
    pub fn bind_claimed(
        &mut self,
        publishing: &mut LazyPublishing,
        binding: BindingRecord,
        HistoryClaim(claim): HistoryClaim,
    ) -> Result<(), BrokerError> {
        self.bind(publishing, binding)?;
        let Some((claims, claim)) = self.broker.exchange_claims.get().zip(claim) else { return Ok(()) };
        let (broker, session, since) = (self.broker.clone(), self.waker().clone(), Instant::now());
        let needs = Positions { meta: broker.store().applied(), ..publishing.needs() };
        claims.runtime().spawn(async move {
            let passed = || Positions { handed: session.answered(), ..broker.passed() };
            while !needs.passed_by(passed()) && since.elapsed() < CLAIM_TIME {
                tokio::time::sleep(POLL_TIME).await;
            }
            drop(claim);
        });
        Ok(())
    }
}
