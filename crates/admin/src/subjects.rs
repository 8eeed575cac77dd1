//! Who sees the subjects and schemas of a registry.
//!
//! The subjects `T-key` and `T-value` have the permissions of the topic `T`. All users of the virtual host see any
//! other subject.

use posthouse_node::session::client::Client;
use posthouse_node::session::permissions::Operation;
use posthouse_schema::registry::Registry;

/// The topic whose keys or values a subject describes.
pub fn topic_of(subject: &str) -> Option<&str> {
    subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"))
}

/// Whether the user has a policymaker's rights in the registry. The tag must not get around a denying ACL.
pub fn is_policymaker(client: &mut Client) -> bool {
    client.identity.has_tag("administrator")
        || client.identity.has_tag("policymaker") && client.may(Operation::ChangeRules)
}

/// Whether the user may read a subject. `is_policymaker` is the result of [`is_policymaker`].
pub fn sees(client: &mut Client, is_policymaker: bool, subject: &str) -> bool {
    topic_of(subject)
        .map(Operation::DescribeTopic)
        .is_none_or(|it| is_policymaker && !client.is_denied(it) || client.may(it))
}

/// Whether the user may read a schema. Whoever reads one also needs those that it refers to.
pub fn sees_id(client: &mut Client, registry: &Registry, id: u32) -> bool {
    let is_policymaker = is_policymaker(client);
    registry.is_needed_by(id, &mut |subject| sees(client, is_policymaker, subject))
}
