//! Creates and deletes streams and super streams.

use posthouse_model::args::QUEUE_TYPE;
use posthouse_model::field::FieldValue;
use posthouse_node::broker::declare::{DeleteIf, QueueDeclaration};
use posthouse_node::log::leftovers::Reuse;
use posthouse_node::session::defining::{Defining, Request};
use posthouse_stream::request::CreateSuperStream;
use posthouse_stream::response::Response;
use posthouse_stream::{Code, arguments};
use posthouse_topics::super_streams::{self, Partition, SuperStream};
use posthouse_vhosts::monitoring::events;

use super::Session;
use super::requests::Work;
use crate::refusal::Refusal;

/// Refuses a name that a declaration by AMQP 0-9-1 could not have, or would change.
fn check_name(name: &str) -> Result<(), Refusal> {
    match arguments::check_name(name)?.contains(['\r', '\n']) {
        true => Err(Refusal::invalid(format!("expected a name without line ends, got {name:?}"))),
        false => Ok(()),
    }
}

impl Session {
    pub(super) fn create(&self, stream: &str, given: &[(&str, &str)]) -> Result<Work, Refusal> {
        check_name(stream)?;
        let mut arguments = arguments::of_stream(given)?;
        arguments.0.push((QUEUE_TYPE.to_owned(), FieldValue::string("stream")));
        let declaration =
            QueueDeclaration { name: stream.to_owned(), durable: true, arguments, ..Default::default() };
        Ok(Work::Define(Box::new(Defining::new(Request::Queue(declaration))), self.find(stream).is_ok()))
    }

    pub(super) fn delete(&mut self, stream: &str) -> Result<Work, Refusal> {
        self.find(stream)?;
        let client = &mut self.client;
        let user = client.identity.user.clone();
        let deleted = events::acting(&user, || client.delete_queue(stream, DeleteIf::default()))?;
        Ok(Work::Await(deleted.map(|deleted| Ok(deleted.map(|_| Response::Done)?))))
    }

    pub(super) fn create_super_stream(&self, asked: &CreateSuperStream<'_>) -> Result<Work, Refusal> {
        let (names, keys) = (&asked.partitions, &asked.keys);
        if names.len() != keys.len() {
            let (expected, got) = (names.len(), keys.len());
            return Err(Refusal::invalid(format!(
                "expected {expected} binding keys, one for each partition, got {got}"
            )));
        }
        check_name(asked.name)?;
        names.iter().try_for_each(|name| check_name(name))?;
        let partitions =
            names.iter().zip(keys).map(|(&name, &key)| Partition { name: name.into(), key: key.into() });
        let wanted = SuperStream {
            name: asked.name.to_owned(),
            partitions: partitions.collect(),
            arguments: arguments::of_stream(&asked.arguments)?,
            // The user may configure and write to each partition.
            reuse: Reuse::All,
        };
        let client = &self.client;
        let added = events::acting(&client.identity.user, || {
            super_streams::begin_adding(&client.broker, &client.vhost, &wanted)
        });
        let added = client.audit_outcome("add_super_stream", asked.name, added);
        let (vhost, name) = (client.vhost.clone(), wanted.name);
        Ok(Work::Await(added.map(move |added| match added {
            Ok(()) => Ok(Response::Done),
            // Asked afterwards, because another client may have been first by a moment.
            Err(_) if vhost.with_topology(|topology| topology.partitions(&name)).is_some() => {
                Err(Code::StreamAlreadyExists.into())
            }
            Err(error) => Err(Refusal::invalid(error)),
        })))
    }

    pub(super) fn delete_super_stream(&self, name: &str) -> Result<Work, Refusal> {
        super_streams::partitions(&self.client.vhost, name).map_err(|_| Code::StreamDoesNotExist)?;
        let client = &self.client;
        let deleted = events::acting(&client.identity.user, || {
            super_streams::begin_deleting(&client.broker, &client.vhost, name)
        });
        let deleted = client.audit_outcome("delete_super_stream", name, deleted);
        Ok(Work::Await(deleted.map(|deleted| deleted.map(|()| Response::Done).map_err(Refusal::invalid))))
    }
}
