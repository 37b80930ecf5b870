//! Exchanges, queue options and the streaming receive of a real broker.

use api::broker::QueueSpec;
use client::broker::{
    BindingSpec, Broker, DestinationType, ExchangeSpec, ExchangeType, Payload, QueueOptions,
    SendOptions, Source, StreamOptions,
};

use super::with_timeout;
use crate::process::Service;

const QUEUE: &str = "w1@host/celery pidbox";
const EXCHANGE: &str = "Shop:Orders";

#[tokio::test]
async fn routed_message_is_streamed_until_queue_is_deleted() {
    let service = Service::start("broker", &[]).await;
    let broker = Broker::new(service.client());
    let mut options = QueueOptions::default();
    options.single_active_consumer = true;
    let queue = broker.put_queue_with_options(QUEUE, &QueueSpec::default(), &options).await;
    assert_eq!(queue.unwrap().options, options);
    // The released types must still parse a list that has a queue with options.
    assert_eq!(broker.queues().await.unwrap().queues[0].name, QUEUE);

    let spec = ExchangeSpec::new(ExchangeType::Topic);
    assert_eq!(broker.put_exchange(EXCHANGE, &spec).await.unwrap().spec, spec);
    let binding = BindingSpec::new(DestinationType::Queue, QUEUE, "order.#");
    let binding = broker.bind(EXCHANGE, &binding).await.unwrap();
    assert_eq!(broker.bindings(EXCHANGE).await.unwrap().bindings, std::slice::from_ref(&binding));

    let publish = async |key| {
        let options = SendOptions::default();
        broker.publish_to_exchange(EXCHANGE, key, Payload::bytes("7"), &options).await.unwrap()
    };
    assert_eq!(publish("order.paid").await.queues, [QUEUE]);
    broker.unbind(&binding).await.unwrap();
    assert_eq!(publish("order.paid").await.unroutable, 1);

    let mut stream = broker.stream_queue(QUEUE, &StreamOptions::default()).await.unwrap();
    let delivery = with_timeout("a delivery", stream.next()).await.unwrap().unwrap();
    assert_eq!(delivery.data.unwrap().get(), "\"7\"");
    assert_eq!(broker.queue_consumers(QUEUE).await.unwrap().consumers[0].in_flight, 1);
    assert_eq!(broker.ack(Source::Queue(QUEUE), vec![delivery.ack_id]).await.unwrap().ok, 1);

    broker.delete_queue(QUEUE).await.unwrap();
    assert!(with_timeout("the end", stream.next()).await.unwrap().is_none());
    assert_eq!(stream.end_reason(), Some("queue-deleted"));
}
