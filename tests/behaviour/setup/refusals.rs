//! Features of RabbitMQ that this broker lacks are refused: ignored, they would break a guarantee.

use posthouse_testkit::{Exchange, Method};

use crate::behaviour::{broker, unique};

const NOT_IMPLEMENTED: u16 = 540;

#[test]
fn unsupported_exchange_types_are_refused() {
    let exchange = unique("e");
    let mut peer = broker().peer();
    peer.send(1, &Exchange::named(&exchange, "x-federation-upstream").method());
    let close = peer.connection_closed();
    let expected = format!(
        "NOT_IMPLEMENTED - type 'x-federation-upstream' of exchange '{exchange}' in vhost '/' is not supported yet"
    );
    assert_eq!((close.reply_code, close.reply_text), (NOT_IMPLEMENTED, expected));
    peer.send(0, &Method::ConnectionCloseOk {});
}
