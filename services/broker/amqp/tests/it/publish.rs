//! Confirms, returns, properties and direct replies.

use amqp::method::*;
use amqp::{FieldArray, FieldTable, Properties, Value};
use reqwest::Method as HttpMethod;
use serde_json::json;

use crate::brokers::Broker;
use crate::client::*;

const REPLY_TO: &str = "amq.rabbitmq.reply-to";

#[tokio::test]
async fn typed_properties_and_bodies_of_any_size_are_preserved() {
    let broker = Broker::start().await;
    let handshake = Handshake { frame_max: 4096, ..Handshake::default() };
    let mut client = Client::connect(broker.address, handshake).await.unwrap();
    client.declare(durable("w1@host.celery.pidbox")).await;
    let list: FieldArray = [Value::Void, Value::U8(7)].into_iter().collect();
    let headers = FieldTable::new().with("list", list).with("short", Value::I16(-3)).with("t", "é");
    let mut properties = with_headers(headers);
    properties.priority = Some(200);
    properties.user_id = Some("guest".into());
    for body in [Vec::new(), vec![7; 1 << 20]] {
        client.publish(route("", "w1@host.celery.pidbox"), &properties, &body).await;
        let message = client.get("w1@host.celery.pidbox").await.unwrap();
        assert_eq!(message.properties, properties);
        assert!(message.body == body);
    }
}

#[tokio::test]
async fn return_precedes_ack_of_mandatory_message() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.call(ConfirmSelect::default()).await;
    let mandatory = BasicPublish { mandatory: true, ..route("amq.direct", "unbound") };
    client.publish(mandatory, &Properties::default(), b"lost").await;
    let Method::BasicReturn(returned) = client.method().await else { panic!() };
    assert_eq!((returned.reply_code, returned.routing_key.as_str()), (312, "unbound"));
    assert_eq!(client.content(0, false).await.body, "lost");
    client.send_to("missing", "dropped").await;
    assert_eq!(client.confirms(1..=2).await, [true, true]);
}

#[tokio::test]
async fn full_queue_nacks_only_its_excess_and_losses_without_confirms_are_counted() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let arguments = FieldTable::new().with("x-max-length", 2).with("x-overflow", "reject-publish");
    client.declare(QueueDeclare { arguments, ..durable("small") }).await;
    client.declare(durable("large")).await;
    client.call(ConfirmSelect::default()).await;
    for queue in ["small", "large", "small", "small", "large", "small", "large"] {
        client.send_to(queue, "job").await;
    }
    assert_eq!(client.confirms(1..=7).await, [true, true, true, false, true, false, true]);

    client.open_channel(2).await;
    client.send_to("small", "job").await;
    assert_eq!(client.ready("small").await, 2);
    assert_eq!(broker.metric("amqp_server_lost_messages_total").await, 1.0);
    let readiness = broker.request(HttpMethod::GET, "/readyz?verbose").send().await.unwrap();
    let readiness = readiness.text().await.unwrap();
    let notice = "could not store 1 message of AMQP publishers without confirms";
    assert!(readiness.contains(notice) && readiness.contains("queue-full"), "{readiness}");
    assert!(!readiness.contains("small"), "{readiness}");
}

#[tokio::test]
async fn missing_exchange_closes_channel_after_earlier_confirms_and_discards_later_messages() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    client.call(ConfirmSelect::default()).await;
    client.send_to("jobs", "before").await;
    client.publish(route("missing", ""), &Properties::default(), b"").await;
    client.send_to("jobs", "after").await;
    assert_eq!(client.confirms([1]).await, [true]);
    let closed = client.closed().await;
    assert_eq!((closed.code, closed.method), (404, BasicPublish::ID));
    assert_eq!(client.ready("jobs").await, 1);
}

#[tokio::test]
async fn cc_and_bcc_add_routing_keys_and_bcc_is_hidden() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let keys =
        |key: &str| [Value::from(key), Value::from("to")].into_iter().collect::<FieldArray>();
    for queue in ["to", "cc", "bcc"] {
        client.declare(durable(queue)).await;
    }
    let visible = FieldTable::new().with("CC", keys("cc"));
    let properties = with_headers(visible.clone().with("BCC", keys("bcc")));
    client.publish(route("", "to"), &properties, b"mail").await;
    for queue in ["to", "cc", "bcc"] {
        assert_eq!(client.get(queue).await.unwrap().properties.headers.unwrap(), visible);
        assert!(client.get(queue).await.is_none());
    }
}

#[tokio::test]
async fn pipeline_beyond_pending_limit_is_stored_in_order() {
    const COUNT: u8 = 120;
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.send(QueueDeclare { no_wait: true, ..durable("jobs") }).await;
    for number in 0..COUNT {
        client.send_to("jobs", vec![number; 200_000]).await;
    }
    client.call(BasicConsume { no_ack: true, ..consumer("jobs") }).await;
    for number in 0..COUNT {
        assert_eq!(client.delivery().await.body[0], number);
    }
}

#[tokio::test]
async fn queue_is_shared_with_rest() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    let send = broker.request(HttpMethod::POST, "/v1/queues/jobs/messages");
    let send = send.header("content-type", "text/plain").body("from REST");
    send.send().await.unwrap().error_for_status().unwrap();
    let message = client.get("jobs").await.unwrap();
    assert_eq!(message.body, "from REST");
    assert_eq!(message.properties.content_type, Some("text/plain".into()));

    let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let properties = with_headers(FieldTable::new().with("traceparent", traceparent));
    client.publish(route("", "jobs"), &properties, b"from AMQP").await;
    assert_eq!(client.ready("jobs").await, 1);
    let received = broker.request(HttpMethod::POST, "/v1/queues/jobs/receive").send().await;
    let received = received.unwrap().text().await.unwrap();
    assert!(received.contains(traceparent), "{received}");
}

#[tokio::test]
async fn direct_reply_reaches_requesting_channel() {
    let broker = Broker::start().await;
    let mut server = broker.connect().await;
    server.declare(durable("rpc")).await;
    let mut client = broker.connect().await;
    let mut request = Properties::default();
    request.reply_to = Some(REPLY_TO.into());
    client.publish(route("", "rpc"), &request, b"too early").await;
    assert_eq!(client.closed().await.code, 406);
    assert_eq!(client.error(consumer(REPLY_TO)).await, 406);

    client.declare(passive(REPLY_TO)).await;
    client.call(BasicConsume { no_ack: true, ..consumer(REPLY_TO) }).await;
    client.publish(route("", "rpc"), &request, b"ping").await;
    server.call(consumer("rpc")).await;
    let address = server.delivery().await.properties.reply_to.unwrap().to_string();
    server.declare(passive(&address)).await;
    for body in ["pong 1", "pong 2"] {
        server.send_to(&address, body).await;
    }
    assert_eq!(client.delivery().await.body, "pong 1");
    assert_eq!(client.delivery().await.body, "pong 2");
    client.close().await;
    assert_eq!(server.error(passive(&address)).await, 404);
}

#[tokio::test]
async fn queue_at_capacity_closes_channel_without_confirms() {
    let broker = Broker::start().await;
    let create = broker.request(HttpMethod::PUT, "/v1/queues/full");
    let create = create.json(&json!({ "capacity": { "messages": 1 } }));
    create.send().await.unwrap().error_for_status().unwrap();
    let mut client = broker.connect().await;
    let arguments = FieldTable::new().with("x-max-length", 0).with("x-overflow", "reject-publish");
    client.declare(QueueDeclare { arguments, ..durable("bounded") }).await;
    for queue in ["bounded", "full"] {
        client.call(binding("amq.fanout", "", queue)).await;
    }
    client.send_to("full", "stored").await;
    // The length limit of the other queue must not hide the rejection.
    for publish in [route("", "full"), route("amq.fanout", "")] {
        client.publish(publish, &Properties::default(), b"excess").await;
        let closed = client.closed().await;
        assert!(closed.code == 406 && closed.text.contains("full"), "{closed:?}");
    }
    client.call(ConfirmSelect::default()).await;
    client.send_to("full", "excess").await;
    assert_eq!(client.confirms([1]).await, [false]);
    assert_eq!(client.ready("full").await, 1);
}

#[tokio::test]
async fn virtual_host_without_resources_confirms_nothing() {
    let broker = Broker::start().await;
    let connect = async |virtual_host| {
        let handshake = Handshake { virtual_host, ..Handshake::default() };
        Client::connect(broker.address, handshake).await.unwrap()
    };
    // The names of these resources have the prefix of `shop`, but other hosts own them.
    let mut neighbor = connect("shop.eu").await;
    neighbor.declare(durable("orders")).await;
    neighbor.call(exchange("events", "topic")).await;
    let mut client = connect("shop").await;
    for publish in [route("", "orders"), route("amq.topic", "orders")] {
        client.call(ConfirmSelect::default()).await;
        client.publish(publish, &Properties::default(), b"order").await;
        let Method::ChannelClose(close) = client.method().await else { panic!("a confirm") };
        assert!(close.reply_code == 404 && close.reply_text.contains("'shop'"), "{close:?}");
        client = connect("shop").await;
    }
    client.send_to("orders", "unconfirmed").await;
    assert_eq!(client.closed().await.code, 404);
    client.call(TxSelect {}).await;
    client.send_to("orders", "transacted").await;
    assert_eq!(client.error(TxCommit {}).await, 404);

    client.call(exchange("audit", "fanout")).await;
    client.call(ConfirmSelect::default()).await;
    client.send_to("orders", "unroutable").await;
    assert_eq!(client.confirms([1]).await, [true]);
}
