//! Admits records with a [section](posthouse_model::message::section), which earlier releases would misread.
//!
//! The first publisher of such records stores a definition. Wherever that arrives (on other nodes, in a restored
//! backup, on a promoted standby) it gives the metadata store a format that those releases refuse, and a cluster that
//! has it accepts no link from them.

use posthouse_cluster::features::Feature;
use posthouse_model::errors::BrokerError;
use posthouse_storage::meta;

use crate::broker::Broker;
use crate::session::client::Client;

impl Client {
    /// Prepares the broker for messages whose content header has a section. They may be published once the changes of
    /// definitions so far are committed, as after a declaration.
    ///
    /// # Errors
    /// A node of the cluster may have an earlier release.
    pub fn allow_sections(&self) -> Result<(), BrokerError> {
        self.broker.allow_sections()
    }
}

impl Broker {
    /// Blocks until messages with a section may be published.
    ///
    /// # Errors
    /// As [`Client::allow_sections`], or the change was not committed.
    pub fn await_sections(&self) -> Result<(), String> {
        let meta = self.store().meta();
        if meta.allows_sections() {
            return Ok(());
        }
        self.allow_sections().map_err(|refusal| refusal.to_string())?;
        meta.flush().map_err(|problem| problem.to_string())
    }

    fn allow_sections(&self) -> Result<(), BrokerError> {
        let store = self.store();
        if store.meta().allows_sections() {
            return Ok(());
        }
        if !self.features().all_have(Feature::MessageSections) {
            return Err(BrokerError::OlderNode("messages of AMQP 1.0"));
        }
        store.persist(vec![meta::allow_sections()]);
        Ok(())
    }
}
