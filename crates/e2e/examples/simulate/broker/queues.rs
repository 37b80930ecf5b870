//! Producers send to a queue with and without deduplication, and consumers ack the messages.

use futures_util::FutureExt as _;
use http::Method;
use serde_json::json;
use sim::Check;

use super::clients::{Clients, all, beside};
use super::consumer::{ACK_DEADLINE_SECONDS, Settlement, Source};
use super::history::History;
use super::producer::{Deduplication, Route, produce};
use super::rest::configure;

const QUEUE: &str = "/v1/queues/jobs";

pub(super) async fn create(clients: &Clients) -> Check {
    let is_fifo = clients.world.rng().chance(1, 4);
    let settings = json!({ "ack_deadline_seconds": ACK_DEADLINE_SECONDS, "fifo": is_fifo });
    configure(clients, Method::PUT, QUEUE, settings).await
}

pub(super) async fn run(clients: &Clients) -> Check {
    let history = History::of_queue("jobs");
    let routes = [Route { path: "/v1/queues/jobs/messages", destinations: vec![&history] }];
    let queue = Source { path: QUEUE, history: &history, settlement: Settlement::Ack };
    let [first, second] = clients.two_nodes();
    let producers = vec![
        produce(clients, first, &routes, Deduplication::NoRetry).boxed_local(),
        produce(clients, first, &routes, Deduplication::IdempotencyKey).boxed_local(),
        produce(clients, second, &routes, Deduplication::MessageId).boxed_local(),
    ];
    let traffic = async {
        all(producers).await?;
        queue.until_empty(clients).await
    };
    beside(queue.consumers(clients), traffic).await?;
    history.check(&[])
}
