//! Metrics of tiered streams, if the node has a store for them or needs one.

use posthouse_admin::listings::StreamColumns;

use super::View;
use super::text::{Family, Kind, Text};
use crate::api::status::tiering::own_row;

pub(super) fn write(text: &mut Text, view: &View) {
    let row = own_row(&view.shared, &view.sample);
    if row.to.is_none() && row.problem.is_empty() {
        return;
    }
    let queues = view.sample.vhosts.iter().flat_map(|stats| stats.queues.iter());
    let led = queues.filter(|stats| stats.queue.is_stream && stats.is_led_here);
    let sizes: Vec<_> = led.map(|stats| StreamColumns::of(&stats.queue.lock())).collect();
    let sum = |read: fn(&StreamColumns) -> Option<u64>| sizes.iter().filter_map(read).sum::<u64>();
    let gauges = [
        ("tiering_failing", "1 while tiering has a problem", u64::from(!row.problem.is_empty())),
        ("tiering_local_bytes", "Local bytes of the streams that this node leads", sum(|it| it.local_bytes)),
        ("tiering_tiered_bytes", "Tiered bytes of the streams that it leads", sum(|it| it.tiered_bytes)),
        ("tiering_upload_lag_bytes", "Local bytes beyond the local limits", sum(|it| it.upload_lag_bytes)),
    ];
    let counters = [
        ("tiering_uploads_total", "Objects that were uploaded and verified", row.uploads),
        ("tiering_uploaded_bytes_total", "Bytes of uploaded objects", row.uploaded_bytes),
        ("tiering_reads_total", "Reads of parts of objects", row.reads),
        ("tiering_read_bytes_total", "Bytes that were read from objects", row.read_bytes),
        ("tiering_failures_total", "Uploads and reads that failed", row.failures),
        ("tiering_deleted_objects_total", "Objects that this node deleted", row.deleted),
    ];
    let before = text.set_prefix("posthouse_");
    for (kind, all) in [(Kind::Gauge, &gauges[..]), (Kind::Counter, &counters)] {
        all.iter().for_each(|&(name, help, value)| text.single(Family { name, kind, help }, &[], value));
    }
    text.set_prefix(before);
}
