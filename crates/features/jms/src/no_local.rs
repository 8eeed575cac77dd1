//! Subscribers that do not want the messages of their own connection.

/// The header of a message that names its publisher's client id, which AMQP 1.0 calls a container.
pub const HEADER: &str = "x-jms-container";

/// Returns the selector for the messages of all other clients. Durable subscriptions store it, and would lose their
/// messages if its text changed.
pub fn condition(client_id: &str) -> String {
    format!("\"{HEADER}\" IS NULL OR \"{HEADER}\" <> '{}'", client_id.replace('\'', "''"))
}

/// Adds that [`condition`] to a subscriber's selector, in the form in which AMQP 1.0 joins its filters.
pub fn add_to(selector: Option<&str>, client_id: &str) -> String {
    let condition = condition(client_id);
    match selector {
        Some(selector) => format!("({selector}) AND ({condition})"),
        None => condition,
    }
}
