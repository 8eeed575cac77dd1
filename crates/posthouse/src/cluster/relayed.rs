//! Receives the commands that operators have given to other nodes.

use std::sync::Arc;

use bytes::Bytes;
use posthouse_cluster::link::Frame;
use posthouse_cluster::peers::{Answer, Service};
use posthouse_node::admin::relayed;
use posthouse_node::broker::Broker;

pub(super) struct Relayed(pub(super) Arc<Broker>);

impl Service for Relayed {
    fn answer(&self, _: u64, question: Frame) -> Answer {
        let broker = self.0.clone();
        let serve = move || relayed::serve(&broker, &question.body).map(Bytes::from);
        Box::pin(async move { tokio::task::spawn_blocking(serve).await.ok().flatten() })
    }
}
