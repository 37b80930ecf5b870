//! Dead letters outlast every way in which a client can end their queue.

use amqp::FieldTable;
use amqp::method::*;

use crate::brokers::Broker;
use crate::client::*;

#[tokio::test]
async fn rejected_messages_reach_full_destination_after_their_queues_end() {
    const ENDINGS: [&str; 6] = ["close", "disconnect", "cancel", "delete", "if-empty", "purge"];
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let arguments = FieldTable::new().with("x-max-length", 1).with("x-overflow", "reject-publish");
    client.declare(QueueDeclare { arguments, ..durable("failed") }).await;
    for ending in ENDINGS {
        let mut worker = broker.connect().await;
        let arguments = FieldTable::new()
            .with("x-dead-letter-exchange", "")
            .with("x-dead-letter-routing-key", "failed");
        worker
            .declare(QueueDeclare {
                arguments,
                auto_delete: ending == "cancel",
                ..exclusive(ending)
            })
            .await;
        worker.call(BasicConsume { consumer_tag: "worker".into(), ..consumer(ending) }).await;
        worker.send_to(ending, ending).await;
        let delivery_tag = worker.delivery().await.tag;
        worker.send(BasicReject { delivery_tag, requeue: false }).await;
        if ending == "disconnect" {
            continue;
        }
        worker.call(BasicCancel { consumer_tag: "worker".into(), ..Default::default() }).await;
        let queue = ending.into();
        if ending == "purge" {
            worker.call(QueuePurge { queue, ..Default::default() }).await;
        } else if ["delete", "if-empty"].contains(&ending) {
            worker
                .call(QueueDelete { queue, if_empty: ending == "if-empty", ..Default::default() })
                .await;
        }
        worker.close().await;
        assert_eq!(client.declare(exclusive(ending)).await.message_count, 0);
    }
    client.call(BasicConsume { no_ack: true, ..consumer("failed") }).await;
    let mut missing = ENDINGS.to_vec();
    for _ in ENDINGS {
        let body = client.delivery().await.body;
        missing.retain(|ending| body != ending.as_bytes());
    }
    assert_eq!(missing, [""; 0]);
}
