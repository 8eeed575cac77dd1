//! The renewal of a login, which ends the links that the user may no longer have.

use posthouse_jms::TOPIC_EXCHANGE;
use posthouse_model::errors::BrokerError;
use posthouse_model::name::Name;
use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;
use posthouse_vhosts::vhost::REPLY_QUEUE_PREFIX;

use super::Link;
use crate::connection::Connection;

/// What the consumer in a slot reads.
#[derive(Clone)]
struct Reading {
    slot: u32,
    queue: Name,
    topic_key: Option<Name>,
}

impl Reading {
    fn check(&self, client: &mut Client) -> Result<(), BrokerError> {
        client.check(Operation::Consume(&self.queue))?;
        self.topic_key
            .iter()
            .try_for_each(|key| client.check(Operation::Subscribe { exchange: TOPIC_EXCHANGE, key }))
    }
}

impl Connection {
    /// Takes a new secret, and goes on unless that ends the connection.
    pub(crate) fn renew_login(&mut self, secret: Vec<u8>, then: impl FnOnce(&mut Self) + Send + 'static) {
        let token = secret.clone();
        let has_key = move |this: &mut Self| {
            (!this.client.has_token() || this.client.has_key_for(&token)).then_some(())
        };
        self.when(has_key, move |this, ()| match this.client.update_secret(&secret) {
            Ok(()) => this.end_forbidden_links(then),
            Err(error) => this.fail(error.into()),
        });
    }

    fn end_forbidden_links(&mut self, then: impl FnOnce(&mut Self) + Send + 'static) {
        self.publishing.forget_routes();
        let rehearsed = self.readings();
        let checks = move |client: &mut Client| rehearsed.iter().for_each(|it| _ = it.check(client));
        self.when_rehearsed(checks, |this| {
            for reading in this.readings() {
                if let Err(error) = reading.check(&mut this.client)
                    && let Some(at) = this.link_of(reading.slot)
                {
                    this.client.audit_denial("consume", &reading.queue, &error);
                    this.fail_link(at, &error.into());
                }
            }
            then(this);
        });
    }

    fn readings(&mut self) -> Vec<Reading> {
        let all = self.consuming.slots().filter_map(|slot| {
            let (queue, at) =
                (self.consuming.consumer(slot)?.queue.definition.name.clone(), self.link_of(slot)?);
            let Link::Outbound(link) = self.sessions.link(at)? else { return None };
            Some(Reading {
                slot,
                queue,
                topic_key: link.members.iter().find(|it| it.slot == slot)?.topic_key.clone(),
            })
        });
        // A client needs no permission for the replies to its own requests.
        all.filter(|reading| !reading.queue.starts_with(REPLY_QUEUE_PREFIX)).collect()
    }
}
