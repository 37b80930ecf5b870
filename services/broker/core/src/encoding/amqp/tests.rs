use amqp::{FieldArray, ShortString};
use messaging::routing;

use super::*;
use crate::encoding::message::Creator;

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// Returns the envelope that a queue stores for a publish.
fn stored(properties: &Properties) -> Envelope {
    let job = new_job("orders", "eu.new", properties, Bytes::new()).unwrap();
    let mut message = job.message;
    message.set_correlation_id(job.correlation_id);
    let creator = Creator { traceparent: TRACEPARENT.into(), tracestate: Some("a=b".into()) };
    message.envelope(&creator).0
}

fn with_headers(headers: FieldTable) -> Properties {
    let mut properties = Properties::default();
    properties.headers = Some(headers);
    properties
}

fn foreign(attributes: &[(&str, &str)]) -> Envelope {
    let attributes = attributes.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    Envelope { content_type: "text/plain".into(), attributes, ..Envelope::default() }
}

fn delivered_headers(envelope: &Envelope) -> FieldTable {
    Metadata::new(envelope, "jobs", 0).properties.headers.unwrap()
}

fn keys(keys: &[&str]) -> FieldArray {
    keys.iter().map(|key| Value::from(*key)).collect()
}

#[test]
fn delay_is_read_from_numbers_and_text() {
    let delay = |value: Value| {
        requested_delay(&stored(&with_headers(FieldTable::new().with("x-delay", value))).attributes)
    };
    for value in [Value::U16(500), Value::I64(500), Value::F64(500.9), "500".into()] {
        assert_eq!(delay(value), Some(500));
    }
    for value in [Value::I64(-500), "-500".into(), Value::F64(f64::NAN), Value::Void] {
        assert_eq!(delay(value), Some(0));
    }
    assert_eq!(delay("soon".into()), None);
    assert_eq!(requested_delay(&[]), Some(0));
}

#[test]
fn delayed_message_of_any_api_is_not_delayed_again() {
    let typed = stored(&with_headers(FieldTable::new().with("x-delay", Value::U16(500))));
    let text = foreign(&[("x-delay", "500")]);
    for (mut envelope, expected) in [(typed, Value::I64(-500)), (text, "-500".into())] {
        mark_delayed(&mut envelope.attributes, 500);
        assert_eq!(delivered_headers(&envelope).get("x-delay"), Some(expected));
        assert_eq!(envelope.attribute("x-delay"), Some("-500"));
        assert_eq!(requested_delay(&envelope.attributes), Some(0));
    }
}

#[test]
fn jms_group_id_becomes_key_and_stays_header() {
    let key = |id: Value| {
        let headers = FieldTable::new().with("JMSXGroupID", id);
        let envelope = stored(&with_headers(headers.clone()));
        assert_eq!(delivered_headers(&envelope), headers);
        envelope.key
    };
    assert_eq!(key("order-7".into()).as_deref(), Some("order-7"));
    assert_eq!(key(Value::I64(7)).as_deref(), Some("7"));
    assert_eq!(key("".into()), None);
    assert_eq!(key("x".repeat(300).into()).map(|hash| hash.len()), Some(16));
}

#[test]
fn properties_survive_conversion_exactly() {
    let texts = [&b""[..], b"text", b"application/octet-stream", b"a\n", b"\xff"];
    let texts = texts.map(|bytes| ShortString::new(bytes.to_vec())).into_iter().chain([None]);
    let one = |name: &str, value: Value| Some(FieldTable::new().with(name, value));
    let tables = [
        None,
        Some(FieldTable::new()),
        Some(FieldTable::new().with("b", "1").with("A", "")),
        Some([("a", "1".into()), ("a", "2".into())].into_iter().collect()),
        Some((0..100).map(|number| (number.to_string(), "v".into())).collect()),
        one("traceparent", TRACEPARENT.into()),
        one("tracestate", "own=1".into()),
        one("traceparent", Value::I8(1)),
        one("count", Value::U16(7)),
        one("list", keys(&["a"]).into()),
        one("trace", "at line\n".repeat(14_000).into()),
        one("", "v".into()),
        one("reply-to", "v".into()),
        one("amqp.exchange", "v".into()),
        one("sqs.name", "String:v".into()),
        one("quartet.headers", "[]".into()),
        one(EXACT_PROPERTIES, "AAA=".into()),
    ];
    for text in texts {
        for headers in &tables {
            let mut properties = Properties::default();
            properties.headers = headers.clone();
            properties.content_type = text.clone();
            properties.content_encoding = text.clone();
            properties.correlation_id = text.clone();
            properties.message_id = text.clone();
            properties.message_type = text.clone();
            properties.user_id = text.clone();
            properties.app_id = text.clone();
            properties.cluster_id = text.clone();
            if headers.is_some() && text.is_some() {
                properties.reply_to = text.clone();
                properties.delivery_mode = Some(1);
                properties.priority = Some(0);
                properties.timestamp = Some(u64::MAX);
                properties.expiration = Some("0010".into());
            }
            let delivered = Metadata::new(&stored(&properties), "jobs", 3);
            let expected =
                Metadata { exchange: "orders".into(), routing_key: "eu.new".into(), properties };
            assert_eq!(delivered, expected);
        }
    }
}

#[test]
fn text_properties_are_readable_and_need_no_exact_copy() {
    let mut properties = with_headers(FieldTable::new().with("tenant", "acme"));
    properties.content_type = Some("application/json".into());
    properties.reply_to = Some("replies".into());
    let envelope = stored(&properties);
    assert_eq!(envelope.content_type, "application/json");
    assert_eq!(envelope.attribute("tenant"), Some("acme"));
    assert_eq!(envelope.attribute("reply-to"), Some("replies"));
    assert_eq!(envelope.attribute("amqp.routing-key"), Some("eu.new"));
    assert_eq!(envelope.attribute(EXACT_PROPERTIES), None);
}

#[test]
fn large_headers_leave_small_attributes_and_keep_trace() {
    let own_trace = TRACEPARENT.replace("0af7", "1234");
    let many: FieldTable =
        (0..500).map(|number| (number.to_string(), "v".repeat(200).into())).collect();
    let envelope = stored(&with_headers(many.with("traceparent", own_trace.as_str())));
    let readable = envelope.attributes.iter().filter(|(name, _)| name != EXACT_PROPERTIES);
    assert!(readable.map(|(name, value)| name.len() + value.len()).sum::<usize>() < 5_000);
    assert_eq!(envelope.attribute("traceparent"), Some(own_trace.as_str()));
}

#[test]
fn invalid_expiration_is_rejected() {
    let ttl = |expiration: &str| {
        let mut properties = Properties::default();
        properties.expiration = Some(expiration.into());
        new_job("", "", &properties, Bytes::new()).map(|job| job.ttl_ms)
    };
    assert_eq!(ttl("0"), Ok(Some(0)));
    assert_eq!(ttl("315360000000"), Ok(Some(MAX_EXPIRATION_MS)));
    for expiration in ["", "-1", "1.5", "soon", "315360000001"] {
        assert_eq!(ttl(expiration), Err(InvalidProperty::Expiration(expiration.into())));
    }
}

#[test]
fn blind_copies_are_routed_but_not_delivered() {
    let copies = FieldTable::new().with(CC, keys(&["a"]));
    let mut properties = with_headers(copies.clone().with(BCC, keys(&["b"])));
    assert_eq!(take_extra_routing_keys(&mut properties).unwrap(), ["a", "b"]);
    assert_eq!(properties.headers, Some(copies));
    assert_eq!(routing_keys(&stored(&properties)), ["eu.new", "a"]);
    let mut invalid = with_headers(FieldTable::new().with(CC, "a"));
    assert_eq!(take_extra_routing_keys(&mut invalid), Err(InvalidProperty::RoutingKeys(CC)));
}

#[test]
fn blind_copies_route_dead_letters_until_routing_key_is_replaced() {
    let visible = FieldTable::new().with(CC, keys(&["a"]));
    let mut envelope = stored(&with_headers(visible.clone().with(BCC, keys(&["b"]))));
    assert_eq!(delivered_headers(&envelope), visible);
    assert_eq!(headers(&envelope), arguments(&visible));

    let death =
        Death { queue: "jobs", reason: "rejected", time_ms: 0, exchange: "x", routing_key: None };
    dead_letter(&mut envelope, death);
    assert_eq!(routing_keys(&envelope), ["eu.new", "a", "b"]);
    let delivered = delivered_headers(&envelope);
    assert_eq!(delivered.get(BCC), None);
    let Some(Value::Array(deaths)) = delivered.get("x-death") else { panic!("{delivered:?}") };
    let Some(Value::Table(entry)) = deaths.iter().next() else { panic!("{deaths:?}") };
    assert_eq!(entry.get("routing-keys"), Some(Value::Array(keys(&["eu.new", "a"]))));

    dead_letter(&mut envelope, Death { routing_key: Some("only"), ..death });
    assert_eq!(routing_keys(&envelope), ["only"]);
}

#[test]
fn message_of_other_api_gets_properties_and_headers() {
    let envelope = foreign(&[
        ("tenant", "acme"),
        ("correlation-id", "7"),
        ("amqp.type", "order"),
        ("sqs.count", "Number:3"),
        ("sqs.raw", "Binary.png:/w=="),
        ("sqs..group", "g"),
        ("quartet.timestamp", "5"),
        ("traceparent", TRACEPARENT),
    ]);
    let headers = FieldTable::new()
        .with("tenant", "acme")
        .with("count", 3_i64)
        .with("raw", Value::Bytes(vec![0xff].into()))
        .with("traceparent", TRACEPARENT);
    let mut properties = with_headers(headers);
    properties.content_type = Some("text/plain".into());
    properties.correlation_id = Some("7".into());
    properties.message_type = Some("order".into());
    properties.delivery_mode = Some(2);
    properties.priority = Some(3);
    let expected = Metadata { exchange: String::new(), routing_key: "jobs".into(), properties };
    assert_eq!(Metadata::new(&envelope, "jobs", 3), expected);
    assert_eq!(super::headers(&envelope).get("count"), Some(&routing::Value::Integer(3)));
}

#[test]
fn binary_and_null_kafka_headers_are_delivered() {
    let envelope =
        foreign(&[("a", "1"), ("quartet.headers", r#"[["a","MQ=="],["b","/w=="],["c",null]]"#)]);
    let expected = FieldTable::new()
        .with("a", "1")
        .with("b", Value::Bytes(vec![0xff].into()))
        .with("c", Value::Void);
    assert_eq!(delivered_headers(&envelope), expected);
}

#[test]
fn attributes_that_exceed_a_frame_are_counted_instead_of_delivered() {
    let envelope =
        foreign(&[("large", &"v".repeat(200_000)), (&"n".repeat(256), "v"), ("small", "v")]);
    let expected = FieldTable::new().with("small", "v").with("x-quartet-omitted-headers", 2_i64);
    assert_eq!(delivered_headers(&envelope), expected);
}

#[test]
fn forged_attributes_yield_decodable_properties() {
    let long = "9".repeat(300);
    let names = [
        EXACT_PROPERTIES,
        "amqp.priority",
        "amqp.expiration",
        "amqp.death-reason",
        "x-death",
        "reply-to",
    ];
    for value in ["", "!", "IAD/////", "IAAAAAADAW5a", "//8=", "IAAAAAAJB3gtZGVhdGhW", &long] {
        let mut envelope = foreign(&names.map(|name| (name, value)));
        dead_letter(&mut envelope, death("jobs", "expired"));
        assert!(is_cycle(&envelope, "jobs"));
        let properties = Metadata::new(&envelope, "jobs", 0).properties;
        let mut encoded = Vec::new();
        properties.encode(&mut encoded);
        assert_eq!(Properties::decode(&encoded.into()), Ok(properties));
    }
}

fn death<'a>(queue: &'a str, reason: &'a str) -> Death<'a> {
    Death { queue, reason, time_ms: 5_999, exchange: "dlx", routing_key: None }
}

fn deaths(envelope: &Envelope) -> Vec<FieldTable> {
    let Some(Value::Array(entries)) = delivered_headers(envelope).get("x-death") else { panic!() };
    entries
        .iter()
        .map(|entry| if let Value::Table(table) = entry { table } else { panic!() })
        .collect()
}

#[test]
fn dead_letter_records_origin_and_loses_expiration() {
    let mut properties =
        with_headers(FieldTable::new().with("n", Value::I8(1)).with(CC, keys(&["copy"])));
    properties.expiration = Some("100".into());
    let mut envelope = stored(&properties);
    dead_letter(&mut envelope, Death { routing_key: Some("dead"), ..death("jobs", "expired") });

    let entry = FieldTable::new()
        .with("count", 1_i64)
        .with("reason", "expired")
        .with("queue", "jobs")
        .with("time", Value::Timestamp(5))
        .with("exchange", "orders")
        .with("routing-keys", keys(&["eu.new", "copy"]))
        .with("original-expiration", "100");
    assert_eq!(deaths(&envelope), [entry]);
    let delivered = Metadata::new(&envelope, "parked", 0);
    assert_eq!((&*delivered.exchange, delivered.properties.expiration), ("dlx", None));
    assert_eq!(routing_keys(&envelope), ["dead"]);
    assert_eq!(delivered_headers(&envelope).get("n"), Some(Value::I8(1)));
    assert_eq!(delivered_headers(&envelope).get(CC), Some(keys(&["copy"]).into()));
}

#[test]
fn repeated_death_is_counted_and_moved_to_front() {
    let mut envelope = foreign(&[("tenant", "acme")]);
    for (queue, reason) in
        [("work", "rejected"), ("delay", "expired"), ("work", "rejected"), ("work", "maxlen")]
    {
        dead_letter(&mut envelope, death(queue, reason));
    }
    let summary =
        |entry: &FieldTable| ["queue", "reason", "count"].map(|name| entry.get(name).unwrap());
    let expected = [("work", "maxlen", 1_i64), ("work", "rejected", 2), ("delay", "expired", 1)];
    assert_eq!(
        deaths(&envelope).iter().map(summary).collect::<Vec<_>>(),
        expected.map(|(queue, reason, count)| [Value::from(queue), reason.into(), count.into()])
    );
    let headers = delivered_headers(&envelope);
    assert_eq!(headers.get("x-first-death-reason"), Some("rejected".into()));
    assert_eq!(headers.get("x-first-death-exchange"), Some("".into()));
    assert_eq!(headers.get("x-last-death-reason"), Some("maxlen".into()));
    assert_eq!(headers.get("tenant"), Some("acme".into()));
    assert_eq!(routing_keys(&envelope), ["work"]);
}

#[test]
fn only_loop_without_rejection_is_cycle() {
    let after = |moves: &[(&str, &str)]| {
        let mut envelope = stored(&Properties::default());
        for (queue, reason) in moves {
            dead_letter(&mut envelope, death(queue, reason));
        }
        envelope
    };
    assert!(is_cycle(&after(&[("a", "expired")]), "a"));
    assert!(is_cycle(&after(&[("c", "rejected"), ("a", "maxlen"), ("b", "expired")]), "a"));
    assert!(!is_cycle(&after(&[("a", "expired")]), "b"));
    assert!(!is_cycle(&after(&[("a", "rejected"), ("b", "expired")]), "a"));
    assert!(!is_cycle(&after(&[("a", "expired"), ("b", "rejected")]), "a"));

    let mut republished = stored(&with_headers(delivered_headers(&after(&[("a", "expired")]))));
    dead_letter(&mut republished, death("b", "expired"));
    assert!(!is_cycle(&republished, "a"));
}
