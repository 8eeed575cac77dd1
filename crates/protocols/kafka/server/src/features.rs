//! The features that ApiVersions lists. Clients choose between protocols by their finalized levels.

use posthouse_kafka::Writer;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::features::Feature;

/// Each name with its lowest and highest level. Tools derive Kafka's release from `metadata.version`, and know only
/// the levels before their own release. 25 is that of Kafka 4.0, which has brought the other two features.
const FEATURES: &[(&str, i16, i16)] =
    &[("group.version", 0, 1), ("metadata.version", 7, 25), ("transaction.version", 0, 2)];

/// Ends a response to ApiVersions. A client applies the levels to all nodes, so none is finalized while one of them
/// may have an earlier release. It believes the response with the highest epoch.
pub(super) fn write(writer: &mut Writer, version: i16, broker: &Broker) {
    let needed = [Feature::KafkaGroupProtocol, Feature::KafkaTransactions2];
    let is_upgraded = needed.into_iter().all(|feature| broker.features().all_have(feature));
    let (epoch, finalized) = if is_upgraded { (2, FEATURES) } else { (0, &[][..]) };
    // Earlier clients fail at a range that begins at 0.
    let supported = Vec::from_iter(FEATURES.iter().filter(|(_, lowest, _)| version >= 4 || *lowest > 0));
    writer.tagged(0, |field| {
        field.structs(supported, |it, (name, lowest, level)| _ = it.string(name).i16(*lowest).i16(*level))
    });
    writer.tagged(1, |field| field.i64(epoch));
    if !finalized.is_empty() {
        writer.tagged(2, |field| {
            field.structs(finalized, |it, (name, _, level)| _ = it.string(name).i16(*level).i16(*level))
        });
    }
}
