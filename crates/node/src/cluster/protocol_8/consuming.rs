//! Takes out of the frames about consumers what version 8 cannot read.

use posthouse_cluster::consuming::{ConsumingFrame, Request, Settlement};

pub(crate) fn downgrade(frame: &mut ConsumingFrame) {
    match frame {
        ConsumingFrame::Requests(frame) => frame.requests.iter_mut().for_each(downgrade_request),
        ConsumingFrame::Deliveries(deliveries) => deliveries.timeout_ms = None,
        ConsumingFrame::Notices(notices) => notices.ranks.clear(),
    }
}

fn downgrade_request(request: &mut Request) {
    match request {
        Request::Attach { standing, .. } => *standing = None,
        Request::Credit { taken, .. } => *taken = None,
        Request::Settle { how: how @ Settlement::Consumed, .. } => *how = Settlement::Acknowledged,
        _ => {}
    }
}
