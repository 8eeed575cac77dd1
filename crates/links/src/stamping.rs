//! Changes the properties of a message as a plan says. Others keep their bytes.

use posthouse_link_plans::endpoint::Endpoint;
use posthouse_link_plans::plan::{Feed, Plan, Stamp, Target};
use posthouse_model::field::{FieldTable, FieldValue};
use posthouse_model::message::headers::entries::with_entries;
use posthouse_model::message::headers::hops::{CLUSTER, RECEIVED_FROM, VHOST};
use posthouse_model::message::props::{HeaderView, Properties, Property};
use posthouse_vhosts::clock::now_ms;

/// Where a message was published: the fields of its `basic.deliver`.
#[derive(Clone, Copy)]
pub(crate) struct Delivery<'a> {
    pub(crate) tag: u64,
    pub(crate) redelivered: bool,
    pub(crate) exchange: &'a [u8],
    pub(crate) key: &'a [u8],
}

impl<'a> Delivery<'a> {
    /// Reads the payload of a method, if it is a `basic.deliver`.
    pub(crate) fn parse(payload: &'a [u8]) -> Option<Self> {
        let short = |bytes: &'a [u8]| {
            bytes.split_first().and_then(|(length, rest)| rest.split_at_checked((*length).into()))
        };
        let (_, rest) = short(payload.strip_prefix(&[0, 60, 0, 60])?)?;
        let (tag, rest) = rest.split_first_chunk()?;
        let (redelivered, rest) = rest.split_first()?;
        let (exchange, rest) = short(rest)?;
        Some(Self {
            tag: u64::from_be_bytes(*tag),
            redelivered: redelivered & 1 != 0,
            exchange,
            key: short(rest)?.0,
        })
    }
}

/// What becomes of a message.
pub(crate) enum Stamped {
    Unchanged,
    /// It gets this content header.
    Header(Vec<u8>),
    /// It has been here before, or has used its hops.
    Dropped,
}

/// Stamps the messages of one link from one connection.
#[derive(Default)]
pub(crate) struct Stamper {
    /// The fields of the table that it adds, as far as all messages have the same.
    fields: FieldTable,
}

fn text(name: &str, value: &str) -> (String, FieldValue) {
    (name.to_owned(), FieldValue::string(value))
}

impl Stamper {
    /// `shovel` has the name of this cluster, and the virtual host and name of the link.
    pub(crate) fn new(plan: &Plan, source: &Endpoint, source_cluster: &str, shovel: [&str; 3]) -> Self {
        let uri = source.to_string();
        let fields = match (&plan.stamp, &plan.feed) {
            (Stamp::None | Stamp::Sections(_) | Stamp::Shovel { forward: None, .. }, _) => Vec::new(),
            (Stamp::Shovel { forward: Some(given), .. }, _) => {
                let destination = plan.destinations.first().map(ToString::to_string).unwrap_or_default();
                let [cluster, vhost, name] = shovel;
                let own = [
                    text("shovelled-by", cluster),
                    text("shovel-type", "dynamic"),
                    text("shovel-name", name),
                    text("shovel-vhost", vhost),
                    text("src-uri", &uri),
                    text("dest-uri", &destination),
                ];
                own.into_iter().chain(given.0.iter().cloned()).collect()
            }
            (Stamp::Hop { .. }, feed) => {
                let object = match feed {
                    Feed::Federated { upstream, .. } => text("exchange", upstream),
                    _ => text("queue", &plan.queue.name),
                };
                vec![text("uri", &uri), object, text(CLUSTER, source_cluster), text(VHOST, &source.uri.vhost)]
            }
        };
        Self { fields: FieldTable(fields) }
    }

    /// A header that cannot be changed stays as it is: the message must not be lost for that.
    pub(crate) fn stamp(&self, plan: &Plan, delivery: Delivery<'_>, header: &[u8]) -> Stamped {
        let Ok(view) = HeaderView::parse(header) else { return Stamped::Unchanged };
        let changed = match (&plan.stamp, &plan.feed) {
            (_, Feed::Federated { filter, .. }) if !filter.passes(Some(view)) => return Stamped::Dropped,
            (Stamp::None | Stamp::Sections(_), _) => None,
            (Stamp::Shovel { forward, timestamp, properties }, _) => {
                self.shovelled(view, forward.is_some(), *timestamp, properties.as_deref())
            }
            (Stamp::Hop { trusts_user_id }, feed) => {
                self.hopped(view, delivery, *feed == Feed::AsItIs).and_then(|header| {
                    let view = HeaderView::parse(&header).ok()?;
                    let is_cleared = !trusts_user_id && view.has(Property::UserId);
                    Some(if is_cleared { view.with_short(Property::UserId, None) } else { header })
                })
            }
        };
        // The default exchange would take the keys in `CC` for further queues.
        let has_copies = view.headers().is_some_and(|headers| headers.get(b"CC").is_some());
        let without_copies = (has_copies && matches!(plan.target, Target::Queue(_)) && !plan.keeps_routes)
            .then(|| {
                HeaderView::parse(changed.as_deref().unwrap_or(header)).ok()?.without_header(b"CC").ok()?
            });
        without_copies.flatten().or(changed).map_or(Stamped::Unchanged, Stamped::Header)
    }

    fn shovelled(
        &self,
        view: HeaderView<'_>,
        forward: bool,
        timestamp: bool,
        new: Option<&Properties>,
    ) -> Option<Vec<u8>> {
        let header = match new {
            Some(new) => replaced(view, new)?,
            None => view.payload().to_vec(),
        };
        let mut added = Vec::new();
        if forward {
            let all =
                [FieldValue::Table(self.fields.clone())].into_iter().chain(earlier(view, "x-shovelled"));
            added.push(("x-shovelled".to_owned(), FieldValue::Array(all.collect())));
        }
        if timestamp {
            added.push(("x-shovelled-timestamp".to_owned(), FieldValue::I64((now_ms() / 1000) as i64)));
        }
        if added.is_empty() { Some(header) } else { with_entries(&header, &FieldTable(added)) }
    }

    /// A message may go back and forth between federated queues, so it has one table for each, with a count.
    fn hopped(&self, view: HeaderView<'_>, delivery: Delivery<'_>, is_of_queue: bool) -> Option<Vec<u8>> {
        let (mut hops, mut hop, mut added) = (earlier(view, RECEIVED_FROM), self.fields.clone(), Vec::new());
        hop.0.push(("redelivered".to_owned(), FieldValue::Bool(delivery.redelivered)));
        if is_of_queue {
            if view.headers().and_then(|headers| headers.get(b"x-original-exchange")).is_none() {
                added.push((
                    "x-original-exchange".to_owned(),
                    FieldValue::LongStr(delivery.exchange.to_vec()),
                ));
                added.push(("x-original-routing-key".to_owned(), FieldValue::LongStr(delivery.key.to_vec())));
            }
            let mut visits = 0;
            hops.retain(|other| {
                let FieldValue::Table(other) = other else { return true };
                let is_same = ["uri", "queue"].iter().all(|name| other.get(name) == hop.get(name));
                visits = visits.max(
                    other.get("visit-count").and_then(FieldValue::as_int).filter(|_| is_same).unwrap_or(0),
                );
                !is_same
            });
            hop.0.push(("visit-count".to_owned(), FieldValue::I64(visits.saturating_add(1))));
        }
        hops.insert(0, FieldValue::Table(hop));
        added.push((RECEIVED_FROM.to_owned(), FieldValue::Array(hops)));
        with_entries(view.payload(), &FieldTable(added))
    }
}

/// Returns the values of a header that is an array.
fn earlier(view: HeaderView<'_>, name: &str) -> Vec<FieldValue> {
    match view.headers().and_then(|headers| FieldValue::from_raw_value(headers.get(name.as_bytes())?).ok()) {
        Some(FieldValue::Array(values)) => values,
        _ => Vec::new(),
    }
}

/// Returns a header with the properties that `new` has, and otherwise its own.
fn replaced(view: HeaderView<'_>, new: &Properties) -> Option<Vec<u8>> {
    let (old, new, mut header) = (Properties::from_header(view).ok()?, new.clone(), Vec::new());
    let merged = Properties {
        content_type: new.content_type.or(old.content_type),
        content_encoding: new.content_encoding.or(old.content_encoding),
        headers: new.headers.or(old.headers),
        delivery_mode: new.delivery_mode.or(old.delivery_mode),
        priority: new.priority.or(old.priority),
        correlation_id: new.correlation_id.or(old.correlation_id),
        reply_to: new.reply_to.or(old.reply_to),
        expiration: new.expiration.or(old.expiration),
        message_id: new.message_id.or(old.message_id),
        timestamp: new.timestamp.or(old.timestamp),
        message_type: new.message_type.or(old.message_type),
        user_id: new.user_id.or(old.user_id),
        app_id: new.app_id.or(old.app_id),
        cluster_id: new.cluster_id.or(old.cluster_id),
    };
    merged.encode(view.body_size(), &mut header);
    Some(header)
}
