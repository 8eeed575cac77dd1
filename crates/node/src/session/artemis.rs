//! What programs for Artemis can ask for, and this broker does not do. It is refused only with ActiveMQ's defaults: to
//! other programs, these are ordinary names.

use posthouse_model::field::FieldValue;
use posthouse_model::message::props::HeaderView;
use posthouse_model::text::destinations::Refusal;

use crate::session::client::Client;

/// The properties on which Artemis acts, and their features.
const PROPERTIES: [(&str, &str); 2] =
    [("_AMQ_DUPL_ID", "Artemis's ids for duplicates"), ("_AMQ_LVQ_NAME", "last-value queues")];

impl Client {
    /// Refuses a message whose sender expects the broker to act on a property.
    #[inline]
    pub fn check_artemis_properties(&self, header: HeaderView<'_>) -> Result<(), Refusal> {
        if !self.broker.settings().defaults.of_activemq {
            return Ok(());
        }
        let has = |name: &str| header.headers().is_some_and(|all| all.get(name.as_bytes()).is_some());
        match PROPERTIES.into_iter().find(|(name, _)| has(name)) {
            // A shovel brings messages on which Artemis has acted already.
            Some((name, feature)) if !self.is_shovel() => Err(Refusal::Unsupported(feature, name.to_owned())),
            _ => Ok(()),
        }
    }

    fn is_shovel(&self) -> bool {
        self.info.properties().get("product").and_then(FieldValue::as_str) == Some("Posthouse")
    }

    /// Refuses to make the queue of an anycast `ADDRESS::QUEUE`, which would get nothing that is sent to the address.
    pub fn check_anycast(&self, name: &str) -> Result<(), Refusal> {
        let is_cut_off = |(address, queue)| {
            address != queue
                && self.broker.virtual_topic(queue) != Some(address)
                && self.vhost.find_queue(queue).is_none()
        };
        if self.broker.settings().defaults.of_activemq && name.split_once("::").is_some_and(is_cut_off) {
            return Err(Refusal::Unsupported(
                "anycast queues with another name than their address",
                name.to_owned(),
            ));
        }
        Ok(())
    }
}
