//! An exchange routes the messages of producers and of a forwarding subscription to two queues. Each
//! queue must get one copy of the messages that match its binding, and no other message.

use futures_util::FutureExt as _;
use http::Method;
use serde_json::json;
use sim::Check;

use super::clients::{Clients, all, beside};
use super::consumer::{ACK_DEADLINE_SECONDS, Settlement, Source};
use super::history::History;
use super::producer::{Deduplication, Route, produce};
use super::rest::configure;

const EVENTS: &str = "/v1/queues/events";
const ALERTS: &str = "/v1/queues/alerts";

pub(super) async fn create(clients: &Clients) -> Check {
    configure(clients, Method::PUT, "/v1/exchanges/router", json!({ "type": "topic" })).await?;
    for (queue, key) in [("events", "#"), ("alerts", "alert.*")] {
        let settings = json!({ "ack_deadline_seconds": ACK_DEADLINE_SECONDS });
        configure(clients, Method::PUT, &format!("/v1/queues/{queue}"), settings).await?;
        let binding = json!({ "destination": queue, "routing_key": key });
        configure(clients, Method::POST, "/v1/exchanges/router/bindings", binding).await?;
    }
    configure(clients, Method::PUT, "/v1/topics/forwarded", json!({})).await?;
    let forward = json!({ "forward": { "exchange": "router", "routing_key": "alert.forwarded" } });
    configure(clients, Method::PUT, "/v1/topics/forwarded/subscriptions/router", forward).await
}

pub(super) async fn run(clients: &Clients) -> Check {
    let events = History::of_queue("events");
    let alerts = History::of_queue("alerts");
    let both = vec![&events, &alerts];
    let routes = [
        Route {
            path: "/v1/exchanges/router/messages?routing_key=info",
            destinations: vec![&events],
        },
        Route {
            path: "/v1/exchanges/router/messages?routing_key=alert.a",
            destinations: both.clone(),
        },
        Route { path: "/v1/topics/forwarded/messages", destinations: both },
    ];
    let queues = [
        Source { path: EVENTS, history: &events, settlement: Settlement::Ack },
        Source { path: ALERTS, history: &alerts, settlement: Settlement::Ack },
    ];
    // The copies are not stored atomically, so only a retry with a key has a defined outcome.
    let producer =
        |node| produce(clients, node, &routes, Deduplication::IdempotencyKey).boxed_local();
    let producers = clients.two_nodes().map(producer).into();
    let consumers = queues.iter().flat_map(|queue| queue.consumers(clients)).collect();
    let traffic = async {
        all(producers).await?;
        for queue in &queues {
            queue.until_empty(clients).await?;
        }
        Ok(())
    };
    beside(consumers, traffic).await?;
    events.check(&[])?;
    alerts.check(&[])
}
