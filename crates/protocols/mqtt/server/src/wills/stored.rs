//! Wills on disk, so that a crash of the broker loses none: messages of a queue in each virtual host. Each is a CONNECT
//! packet as MQTT has it, without the login, and its user in the property `user_id`. A user whom the broker does not
//! store is instead in the header `x-grant`, as the JSON of a [`Grant`]; earlier releases publish no such will.
//!
//! A will is stored before its client is accepted, and removed when it was published, or is not to be.

use std::collections::HashMap;
use std::sync::Arc;

use posthouse_auth::authorities::Identity;
use posthouse_auth::grant::Grant;
use posthouse_model::field::raw_table::RawValue;
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::ids::Seq;
use posthouse_model::message::chunk::shares::UserNumber;
use posthouse_model::message::props::{HeaderView, Properties};
use posthouse_model::sync::Mutex;
use posthouse_mqtt::packet::{Connect, Login, write_connect};
use posthouse_mqtt::reason::Reason;
use posthouse_node::broker::Broker;
use posthouse_node::publish::publishing::{Destination, Message, Publishing};
use posthouse_node::session::client::Client;
use posthouse_vhosts::clock::now_ms;
use posthouse_vhosts::connection::positions::Positions;
use posthouse_vhosts::connection::waker::SessionWaker;
use posthouse_vhosts::queue::handle::QueueHandle;
use posthouse_vhosts::queue::mqtt_names::WILLS as QUEUE;
use posthouse_vhosts::queue::operations;
use tracing::warn;

use crate::clients::ClientKey;
use crate::failure::Failure;
use crate::opening::connect_bytes::ConnectBytes;
use crate::own_queue;
use crate::wills::replicated::{self, ClusterWills};

/// The header with the login of a user whom the broker does not store.
const GRANT: &str = "x-grant";

/// Held while a will is stored, so that the queue's last message is that will.
static STORING: Mutex<()> = Mutex::new(());

/// A will's place on disk.
#[derive(Debug)]
pub(crate) struct StoredWill {
    queue: Arc<QueueHandle>,
    place: Place,
}

#[derive(Debug)]
enum Place {
    /// Node-local, as the message with this number.
    Number(Seq),
    /// Replicated, under this client identifier and connection.
    OfAll(Box<(Arc<str>, String)>),
}

/// A will that was found after a crash.
#[derive(Debug)]
pub(crate) struct FoundWill {
    pub(crate) key: ClientKey,
    pub(crate) identity: Arc<Identity>,
    pub(crate) connect: ConnectBytes,
    pub(crate) stored: StoredWill,
}

impl StoredWill {
    /// Stores the will of a client; none without a disk. It is safe when the positions have passed.
    pub(crate) fn store(
        connect: &Connect<'_>,
        client_id: &Arc<str>,
        client: &Client,
        all: &ClusterWills,
    ) -> Result<Option<(Self, Positions)>, Failure> {
        // A token may be replaced by one with other scopes.
        if connect.will.is_none() || client.broker.wal().is_none() || client.has_token() {
            return Ok(None);
        }
        let mut body = Vec::new();
        write_connect(&mut body, &Connect { client_id, login: Login::default(), ..connect.clone() });
        let mut header = Vec::new();
        Properties { delivery_mode: Some(2), ..naming(&client.identity) }
            .encode(body.len() as u64, &mut header);
        let header = HeaderView::parse(&header)
            .map_err(|error| Failure::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, error.to_string()))?;
        let mut publishing = Publishing::new(client);
        publishing.begin_batch(client, now_ms());
        if client.broker.is_in_cluster() {
            let (queue, connection) = (own_queue::open(client, QUEUE)?, all.connection(client));
            let named = Destination { exchange: &connection, routing_key: client_id, mandatory: false };
            publishing.store_into(client, &queue, named, Message { header, body: &body })?;
            publishing.flush();
            return Ok(Some((Self::of_all(queue, client_id.clone(), connection), publishing.needs())));
        }
        let named = Destination { exchange: "", routing_key: QUEUE, mandatory: false };
        let _storing = STORING.lock();
        let queue = own_queue::open(client, QUEUE)?;
        publishing.store_into(client, &queue, named, Message { header, body: &body })?;
        publishing.flush();
        let needs = Positions { lsn: client.broker.appended(), ..Positions::default() };
        let number = own_queue::last_number(&queue);
        Ok(number.map(|number| (Self { queue, place: Place::Number(number) }, needs)))
    }

    /// The place of a will that all nodes have.
    pub(crate) fn of_all(queue: Arc<QueueHandle>, client_id: Arc<str>, connection: String) -> Self {
        Self { queue, place: Place::OfAll(Box::new((client_id, connection))) }
    }

    /// The connection of a will that all nodes have.
    pub(crate) fn connection(&self) -> Option<&str> {
        match &self.place {
            Place::Number(_) => None,
            Place::OfAll(of) => Some(&of.1),
        }
    }

    /// Removes it from the disk. For a will that all nodes have, returns the session to wait with, and for what.
    pub(crate) fn remove(self, broker: &Arc<Broker>) -> Option<(Arc<SessionWaker>, Positions)> {
        match self.place {
            Place::Number(number) => {
                operations::remove(broker.services(), &self.queue, &[(number, number)]);
                None
            }
            Place::OfAll(of) => replicated::end(broker, &self.queue, &of.0, &of.1),
        }
    }
}

/// Returns the properties that name the user of a will.
fn naming(identity: &Identity) -> Properties {
    let Some(grant) = identity.grant.as_deref() else {
        return Properties { user_id: Some(identity.user.to_string()), ..Properties::default() };
    };
    let grant = FieldValue::string(&serde_json::to_string(grant).unwrap_or_default());
    Properties { headers: Some(FieldTable(vec![(GRANT.to_owned(), grant)])), ..Properties::default() }
}

/// Returns the user in the content header of a will; none if the user, or the user's backend, is gone.
pub(super) fn user_of(broker: &Broker, header: &[u8], number: UserNumber) -> Option<Arc<Identity>> {
    let (header, authorities) = (HeaderView::parse(header).ok()?, broker.authorities());
    let exists =
        |user: &Arc<Identity>| !(user.backend().is_internal() && authorities.is_deleted(&user.user, number));
    if let Some(user) = header.user_id() {
        return authorities.identity(str::from_utf8(user).ok()?).filter(exists);
    }
    let RawValue::LongStr(grant) = header.headers()?.get(GRANT.as_bytes())? else { return None };
    let grant: Grant = serde_json::from_slice(grant).ok()?;
    authorities.upholds(&grant).then(|| authorities.identity_with(grant.into())).filter(exists)
}

/// Reads the wills left by a crash. A client's latest will wins; wills of deleted users are dropped.
pub(crate) fn find_all(broker: &Arc<Broker>) -> Vec<FoundWill> {
    let (mut latest, mut unwanted): (HashMap<ClientKey, (Seq, FoundWill)>, Vec<StoredWill>) =
        Default::default();
    for vhost in broker.vhosts().list() {
        let Some(queue) = vhost.find_queue(QUEUE) else { continue };
        let read = own_queue::read_all(broker, &queue, &mut |number, record| {
            let stored = StoredWill { queue: queue.clone(), place: Place::Number(number) };
            let connect = ConnectBytes(record.body().into());
            let client_id = connect.read().ok().map(|connect| Arc::from(connect.client_id));
            let identity = user_of(broker, record.header(), record.publisher());
            let (Some(client_id), Some(identity)) = (client_id, identity) else {
                return unwanted.push(stored);
            };
            let key = (vhost.name().clone(), client_id);
            // A message may be visited twice.
            if latest.get(&key).is_none_or(|(known, _)| *known < number) {
                let will = FoundWill { key: key.clone(), identity, connect, stored };
                unwanted.extend(latest.insert(key, (number, will)).map(|(_, former)| former.stored));
            }
        });
        if let Err(problem) = read {
            warn!(vhost = %vhost.name(), %problem, "cannot read some wills");
        }
    }
    unwanted.into_iter().for_each(|stored| drop(stored.remove(broker)));
    latest.into_values().map(|(_, will)| will).collect()
}
