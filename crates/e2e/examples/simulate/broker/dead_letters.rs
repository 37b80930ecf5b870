//! Consumers fail every message of a queue, and each must reach the dead-letter queue exactly once.

use futures_util::FutureExt as _;
use http::Method;
use serde_json::json;
use sim::Check;

use super::clients::{Clients, all, beside};
use super::consumer::{ACK_DEADLINE_SECONDS, Settlement, Source};
use super::history::History;
use super::producer::{Deduplication, Route, produce};
use super::rest::configure;

const FAILING: &str = "/v1/queues/failing";
const DEAD: &str = "/v1/queues/dead";

pub(super) async fn create(clients: &Clients) -> Check {
    let mut settings = json!({ "ack_deadline_seconds": ACK_DEADLINE_SECONDS });
    configure(clients, Method::PUT, DEAD, settings.clone()).await?;
    settings["max_deliveries"] = json!(2);
    settings["dead_letter"] = json!("dead");
    configure(clients, Method::PUT, FAILING, settings).await
}

pub(super) async fn run(clients: &Clients) -> Check {
    let failures = History::of_queue("failing");
    let dead_letters = History::of_queue("dead");
    let destinations = vec![&failures, &dead_letters];
    let routes = [Route { path: "/v1/queues/failing/messages", destinations }];
    let failing = Source { path: FAILING, history: &failures, settlement: Settlement::Nack };
    let dead = Source { path: DEAD, history: &dead_letters, settlement: Settlement::Ack };
    let [first, second] = clients.two_nodes();
    let producers = vec![
        produce(clients, first, &routes, Deduplication::NoRetry).boxed_local(),
        produce(clients, second, &routes, Deduplication::MessageId).boxed_local(),
    ];
    let mut consumers = failing.consumers(clients);
    consumers.extend(dead.consumers(clients));
    let traffic = async {
        all(producers).await?;
        failing.until_empty(clients).await?;
        dead.until_empty(clients).await
    };
    beside(consumers, traffic).await?;
    dead_letters.check(&[])
}
