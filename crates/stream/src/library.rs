//! What the protocol does not say about a client, and is known of RabbitMQ's libraries.

/// How a client treats the chunks of a subscription. The default is for an unknown one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Library {
    /// It refuses a filter without a predicate, which it applies to every message.
    pub filters_again: bool,
    /// It has room for one chunk per credit, and would read no responses while further chunks wait.
    pub buffers_by_credit: bool,
}

impl Library {
    /// Recognizes a library by its peer properties.
    pub fn of(properties: &[(&str, &str)]) -> Self {
        let is_for = |platform| {
            properties.contains(&("product", "RabbitMQ Stream"))
                && properties.contains(&("platform", platform))
        };
        let buffers_by_credit = is_for("Golang") || is_for(".NET");
        Self { filters_again: buffers_by_credit || is_for("Java"), buffers_by_credit }
    }
}
