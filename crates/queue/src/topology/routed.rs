//! The parts of a message by which exchanges route.

use posthouse_model::message::props::HeaderView;

/// A message as exchanges see it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Routed<'a> {
    /// The routing key.
    pub key: &'a str,
    /// The keys of the `CC` and `BCC` headers.
    pub extra_keys: &'a [&'a str],
    /// The content header, for exchanges that look at headers or properties.
    pub header: Option<HeaderView<'a>>,
    /// A random number, for exchanges that choose at random.
    pub draw: u64,
}
