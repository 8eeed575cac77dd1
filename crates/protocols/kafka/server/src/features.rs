//! The features that ApiVersions lists. Clients choose between protocols by their finalized levels.

use posthouse_kafka::Writer;
use posthouse_node::broker::Broker;
use posthouse_node::cluster::features::Feature;

/// Each name with its highest level.
const FEATURES: &[(&str, i16)] = &[("group.version", 1), ("transaction.version", 2)];

/// Ends a response to ApiVersions. A client applies the levels to all nodes, so none is finalized while one of them
/// may have an earlier release. It believes the response with the highest epoch.
pub(super) fn write(writer: &mut Writer, broker: &Broker) {
    let needed = [Feature::KafkaGroupProtocol, Feature::KafkaTransactions2];
    let is_upgraded = needed.into_iter().all(|feature| broker.features().all_have(feature));
    let (epoch, finalized) = if is_upgraded { (1, FEATURES) } else { (0, &[][..]) };
    // Earlier clients fail at a range that begins at 0.
    writer.since(4, |writer| {
        writer.tagged(0, |field| {
            field.structs(FEATURES, |it, (name, level)| _ = it.string(name).i16(0).i16(*level))
        })
    });
    writer.tagged(1, |field| field.i64(epoch));
    if !finalized.is_empty() {
        writer.tagged(2, |field| {
            field.structs(finalized, |it, (name, level)| _ = it.string(name).i16(*level).i16(*level))
        });
    }
}
