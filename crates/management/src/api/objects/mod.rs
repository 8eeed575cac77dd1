//! Objects of virtual hosts: queues, exchanges, bindings, policies and parameters.

pub(super) mod bindings;
pub(super) mod cluster_queues;
pub(super) mod definitions;
pub(super) mod exchanges;
pub(super) mod links;
pub(super) mod members;
pub(super) mod moves;
pub(super) mod parameters;
pub(super) mod policies;
pub(super) mod previews;
pub(super) mod queues;
pub(super) mod replicas;
pub(super) mod roles;
pub(super) mod schemas;
pub(super) mod streams;
pub(super) mod topics;
pub(super) mod vhosts;
