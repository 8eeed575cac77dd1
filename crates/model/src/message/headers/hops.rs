//! The header in which federation notes where a message has been, and the filter that stops loops by it.

use crate::field::raw_table::RawValue;
use crate::field::{FieldTable, FieldValue};
use crate::message::props::HeaderView;

/// An array with a table for each hop, the latest first.
pub const RECEIVED_FROM: &str = "x-received-from";
/// The field of such a table with the name of the cluster that the message has left.
pub const CLUSTER: &str = "cluster-name";
/// The field with the virtual host there.
pub const VHOST: &str = "vhost";

/// The arguments of an exchange of type `x-federation-upstream`.
pub const ARGUMENTS: [&str; 4] = [MAX_HOPS, DOWNSTREAM_NAME, DOWNSTREAM_VHOST, INTERNAL_PURPOSE];
const MAX_HOPS: &str = "x-max-hops";
const DOWNSTREAM_NAME: &str = "x-downstream-name";
const DOWNSTREAM_VHOST: &str = "x-downstream-vhost";
/// The argument that marks the queues and exchanges of links, which are never federated themselves.
pub const INTERNAL_PURPOSE: &str = "x-internal-purpose";

/// Decides which messages may go on to a downstream virtual host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HopFilter {
    /// The links that a message may cross.
    pub max_hops: u64,
    /// The name of the downstream cluster.
    pub cluster: String,
    /// The virtual host there.
    pub vhost: String,
}

impl HopFilter {
    /// Reads the arguments of an exchange. Missing ones restrict nothing.
    pub fn of_arguments(arguments: &FieldTable) -> Self {
        let text = |name| arguments.get(name).and_then(FieldValue::as_str).unwrap_or_default().to_owned();
        let max_hops = arguments.get(MAX_HOPS).and_then(FieldValue::as_int);
        Self {
            max_hops: max_hops.map_or(u64::MAX, |hops| hops.max(0) as u64),
            cluster: text(DOWNSTREAM_NAME),
            vhost: text(DOWNSTREAM_VHOST),
        }
    }

    /// Returns the arguments of an exchange with this filter.
    pub fn to_arguments(&self) -> FieldTable {
        let values = [
            // RabbitMQ refuses a shorter type.
            FieldValue::I64(i64::try_from(self.max_hops).unwrap_or(i64::MAX)),
            FieldValue::string(&self.cluster),
            FieldValue::string(&self.vhost),
            FieldValue::string("federation"),
        ];
        FieldTable(ARGUMENTS.map(str::to_owned).into_iter().zip(values).collect())
    }

    /// Whether a message has hops left, and has not been downstream before.
    pub fn passes(&self, header: Option<HeaderView<'_>>) -> bool {
        let hops = header.and_then(|header| header.headers()?.get(RECEIVED_FROM.as_bytes()));
        let Some(RawValue::Array(hops)) = hops else { return true };
        let is_downstream = |hop: RawValue<'_>| {
            let RawValue::Table(hop) = hop else { return false };
            let has =
                |name: &str, text: &str| hop.get(name.as_bytes()) == Some(RawValue::LongStr(text.as_bytes()));
            has(CLUSTER, &self.cluster) && has(VHOST, &self.vhost)
        };
        (hops.iter().count() as u64) < self.max_hops && !hops.iter().any(is_downstream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::props::Properties;

    #[test]
    fn message_passes_unless_it_has_used_its_hops_or_comes_from_downstream() {
        let filter = HopFilter { max_hops: 2, cluster: "west".to_owned(), vhost: "/".to_owned() };
        assert_eq!(HopFilter::of_arguments(&filter.to_arguments()), filter);
        let passes = |hops: &[(&str, &str)]| {
            let hop = |&(cluster, vhost): &(&str, &str)| {
                let fields = [(CLUSTER, cluster), (VHOST, vhost)];
                FieldValue::Table(FieldTable(
                    fields.map(|(name, text)| (name.into(), FieldValue::string(text))).into(),
                ))
            };
            let headers =
                FieldTable(vec![(RECEIVED_FROM.into(), FieldValue::Array(hops.iter().map(hop).collect()))]);
            let mut header = Vec::new();
            Properties { headers: Some(headers), ..Properties::default() }.encode(0, &mut header);
            filter.passes(HeaderView::parse(&header).ok())
        };
        assert!(filter.passes(None) && passes(&[("east", "/")]) && passes(&[("west", "other")]));
        assert!(!passes(&[("west", "/")]) && !passes(&[("east", "/"), ("north", "/")]));
    }
}
