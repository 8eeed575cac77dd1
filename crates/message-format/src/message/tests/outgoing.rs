//! What a consumer gets.

use posthouse_model::message::headers::deaths::{Death, after_death};
use posthouse_model::message::headers::delay;
use posthouse_model::message::record::{FLAG_DEATHS, FLAG_REDELIVERED};
use posthouse_model::message::section as record_section;
use posthouse_model::queue_record::attempts::Attempts;

use super::*;

const ROUTE: &str = "x-exchange 'ex' x-routing-key 'key'";

fn foreign(properties: &Basic, body: &[u8]) -> Vec<String> {
    let mut header = Vec::new();
    properties.encode(body.len() as u64, &mut header);
    shown(&deliver(0, &(header, body.to_vec()), Delivery::default()))
}

#[test]
fn header_section_counts_failed_deliveries() {
    let message = stored(&[list(0x70, &[Value::Bool(true), Value::Ubyte(3), Value::Uint(9)]), data(b"")]);
    let header = |flags, delivery| shown(&deliver(flags, &message, delivery)).remove(0);
    let again = |failed| Delivery {
        redelivered: true,
        attempts: Attempts { failed, acquired: 5 },
        ..Delivery::default()
    };
    assert_eq!(header(0, Delivery::default()), "0x70 [true Ubyte(3) Uint(9) true]");
    assert_eq!(header(FLAG_REDELIVERED, Delivery::default()), "0x70 [true Ubyte(3) Uint(9) false]");
    assert_eq!(header(0, again(0)), "0x70 [true Ubyte(3) Uint(9) false]");
    assert_eq!(header(0, again(2)), "0x70 [true Ubyte(3) Uint(9) false Uint(2)]");
    let counts = format!("0x72 {{{ROUTE} x-acquired-count Long(5) x-delivery-count Long(2)}}");
    assert_eq!(shown(&deliver(0, &message, again(2)))[1], counts);
}

#[test]
fn annotations_keep_their_types_and_those_of_the_broker_are_replaced() {
    let own = [("x-a", Value::Symbol("s")), ("b", Value::Ulong(1))];
    let received =
        [("x-stream-offset", Value::Long(1)), own[0], ("x-routing-key", Value::String("old")), own[1]];
    for given in [&own[..], &received] {
        let hop = section(0x71, |out| _ = out.map(|map| _ = map.symbol("x-hop").null()));
        let message = stored(&[hop, annotations(given), properties(&[(10, Value::String("g"))])]);
        let shown = shown(&deliver(0, &message, Delivery { stream_offset: Some(8), ..Delivery::default() }));
        assert_eq!(shown[1], format!("0x72 {{{ROUTE} x-stream-offset Long(8) x-a s b Ulong(1)}}"));
        assert_eq!(shown.len(), 3);
    }
}

#[test]
fn scheduled_message_has_its_delay_negated() {
    let (header, body) = stored(&[annotations(&[("x-delay", Value::Long(5))])]);
    let header = delay::with_delay_negated(HeaderView::parse(&header).unwrap()).unwrap();
    let shown = shown(&deliver(0, &(header, body), Delivery::default()));
    assert_eq!(shown[1], format!("0x72 {{{ROUTE} x-delay Int(-5)}}"));
}

#[test]
fn dead_letter_has_its_deaths_and_its_bare_message() {
    let bare = [application(&[("x-mine", Value::Null)]), value(Value::String("text"))].concat();
    let earlier =
        annotations(&[("x-last-death-queue", Value::String("elsewhere")), ("x-a", Value::Symbol("s"))]);
    let (mut header, body) =
        stored(&[list(0x70, &[Value::Null, Value::Null, Value::Uint(9)]), earlier, bare.clone()]);
    for (count, queue) in ["a", "b", "b"].into_iter().enumerate() {
        let (exchange, routing_key) = (&b"e"[..], &b"k"[..]);
        let death = Death { queue, reason: "expired", exchange, routing_key, one_key: false, seconds: 2 };
        header = after_death(HeaderView::parse(&header).unwrap(), count > 0, &death);
    }
    let payload = deliver(FLAG_DEATHS, &(header, body), Delivery::default());
    assert!(payload.ends_with(&bare));
    let death = |queue, count, last_ms: u64| {
        format!(
            "queue '{queue}' reason expired count Ulong({count}) first-time Timestamp(2000) \
             last-time Timestamp({last_ms}) exchange 'e' routing-keys <'k'>"
        )
    };
    let summary = |which, queue| {
        format!(
            "x-{which}-death-reason 'expired' x-{which}-death-queue '{queue}' x-{which}-death-exchange 'e'"
        )
    };
    let deaths =
        format!("x-opt-deaths <{{{}}} {{ttl Uint(9) {}}}>", death("b", 2, NOW_MS), death("a", 1, 2000));
    let expected =
        format!("0x72 {{{ROUTE} x-a s {} {deaths} {}}}", summary("first", "a"), summary("last", "b"));
    assert_eq!(shown(&payload)[..2], ["0x70 [false - - false]", &expected]);
}

#[test]
fn plain_message_of_another_protocol_is_a_data_section() {
    let expected = ["0x70 [false - - true]", &format!("0x72 {{{ROUTE}}}"), "0x75 Binary([7])"];
    assert_eq!(foreign(&Basic::default(), &[7]), expected);
    assert_eq!(foreign(&Basic { headers: table(&[]), ..Basic::default() }, &[7]), expected);
}

#[test]
fn properties_of_another_protocol_are_converted() {
    let nested = FieldValue::Table(table(&[("k", FieldValue::Void), ("k", FieldValue::I8(1))]).unwrap());
    let properties = Basic {
        content_type: text("text/plain"),
        content_encoding: text("gzip"),
        headers: table(&[
            ("CC", FieldValue::Array(vec![FieldValue::string("c")])),
            ("x-nested", nested.clone()),
            ("x-exchange", FieldValue::string("forged")),
            ("nested", nested),
            ("text", FieldValue::string("t")),
            ("text", FieldValue::string("again")),
            ("bytes", FieldValue::LongStr(vec![255])),
            ("time", FieldValue::Timestamp(3)),
            ("price", FieldValue::Decimal { scale: 1, value: 15 }),
        ]),
        delivery_mode: Some(2),
        priority: Some(1),
        correlation_id: text("urn:uuid:00000000-0000-0000-0000-0000000000FF"),
        reply_to: text("a/b c"),
        expiration: text("315360000000"),
        message_id: text("urn:uuid:00000000-0000-0000-0000-0000000000ff"),
        timestamp: Some(4),
        message_type: text("kind"),
        user_id: text("u"),
        app_id: text("app"),
        cluster_id: text("lost"),
    };
    let expected = [
        "0x70 [true Ubyte(1) Uint(4294967295) true]",
        &format!("0x72 {{{ROUTE} x-basic-type 'kind' x-cc ['c'] x-nested {{k -}}}}"),
        "0x73 [Uuid([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255]) Binary([117]) - - '/queues/a%2Fb%20c' \
         'urn:uuid:00000000-0000-0000-0000-0000000000FF' text/plain gzip - Timestamp(4000) 'app']",
        "0x74 {'text' 't' 'bytes' Binary([255]) 'time' Timestamp(3000) 'price' Double(1.5)}",
        "0x75 Binary([])",
    ];
    assert_eq!(foreign(&properties, b""), expected);
}

#[test]
fn headers_of_mqtt_and_of_groups_become_properties() {
    let headers = table(&[
        ("x-reply-to-topic", FieldValue::string("a.b c")),
        ("x-correlation-id", FieldValue::LongStr(vec![255])),
        ("x-message-group", FieldValue::string("g")),
        ("x-mqtt-utf8", FieldValue::Bool(true)),
    ]);
    let properties = Basic { headers, app_id: text("app"), ..Basic::default() };
    let expected = ["0x73 [- - - - '/exchanges/ex/a.b%20c' Binary([255]) - - - - 'g']", "0x77 'text'"];
    assert_eq!(foreign(&properties, b"text")[2..], expected);
    assert_eq!(foreign(&properties, &[255])[3], "0x75 Binary([255])");
}

#[test]
fn encoded_body_passes_only_without_other_sections() {
    let typed = Basic { message_type: text("amqp-1.0"), ..Basic::default() };
    assert_eq!(foreign(&typed, &value(Value::Int(1)))[1..], [&format!("0x72 {{{ROUTE}}}"), "0x77 Int(1)"]);
    for body in
        [[properties(&[(1, Value::Binary(b"admin"))]), data(b"")].concat(), b"text".to_vec(), Vec::new()]
    {
        let expected =
            [format!("0x72 {{{ROUTE} x-basic-type 'amqp-1.0'}}"), format!("0x75 Binary({body:?})")];
        assert_eq!(foreign(&typed, &body)[1..], expected);
    }
}

#[test]
fn imported_section_counts_only_if_it_agrees_with_body_and_user() {
    let bare =
        [properties(&[(1, Value::Binary(b"u")), (2, Value::String("to"))]), value(Value::String("ab"))];
    let (header, body) = stored(&bare);
    let header = record_section::as_imported(HeaderView::parse(&header).unwrap());
    let delivered =
        |header: &[u8], body: &[u8]| deliver(0, &(header.to_vec(), body.to_vec()), Delivery::default());
    assert!(delivered(&header, &body).ends_with(&bare.concat()));
    assert_eq!(shown(&delivered(&header, b"a"))[2..], ["0x73 [- Binary([117])]", "0x75 Binary([97])"]);
    let user_id = posthouse_model::message::props::Property::UserId;
    let anonymous = HeaderView::parse(&header).unwrap().with_short(user_id, None);
    assert_eq!(shown(&delivered(&anonymous, &body))[2..], ["0x75 Binary([97, 98])"]);
}
