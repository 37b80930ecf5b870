//! A client that sends messages through the native API.

use http::Method;
use serde_json::Value;
use sim::Check;
use tokio::time::sleep;

use super::clients::{Clients, RETRY_DELAY};
use super::history::History;
use super::record::WriteOutcome;
use super::rest::Rest;

/// A path to which a producer sends, and the queues or the topic that must then store the message.
pub(super) struct Route<'a> {
    pub(super) path: &'static str,
    pub(super) destinations: Vec<&'a History>,
}

/// The way in which a producer avoids duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deduplication {
    /// It sends each message only once. The other kinds retry until a message is acknowledged.
    NoRetry,
    MessageId,
    IdempotencyKey,
    SequenceNumber,
}

impl Deduplication {
    /// The checker requires the messages with a `#` to be stored in order and without gaps.
    fn body(self, producer: &str, number: u64) -> String {
        let separator = if self == Self::SequenceNumber { '#' } else { '-' };
        format!("{producer}{separator}{number}")
    }

    fn headers(self, producer: &str, number: u64) -> Vec<(&'static str, String)> {
        match self {
            Self::NoRetry => Vec::new(),
            Self::MessageId => vec![("x-dedup-id", self.body(producer, number))],
            Self::IdempotencyKey => vec![("idempotency-key", self.body(producer, number))],
            Self::SequenceNumber => vec![
                ("x-producer-id", producer.to_owned()),
                ("x-producer-epoch", "0".to_owned()),
                ("x-producer-seq", number.to_string()),
            ],
        }
    }
}

/// Sends each message to `node` on a random route, until the producers stop.
pub(super) async fn produce(
    clients: &Clients,
    node: usize,
    routes: &[Route<'_>],
    deduplication: Deduplication,
) -> Check {
    let name = format!("{}.{deduplication:?}.{}", routes[0].destinations[0].name, node + 1);
    let successes = clients.progress.client(&name, node);
    let rest = Rest::new(clients, node);
    let mut rng = clients.world.rng();
    for number in (0..).take_while(|_| clients.are_producing()) {
        let route = &routes[rng.index(routes.len())];
        let body = deduplication.body(&name, number);
        let headers = deduplication.headers(&name, number);
        // A consumer can receive the message before its producer has the response.
        route.record_outcome(&body, WriteOutcome::Unknown);
        let response = loop {
            let response = rest.send(Method::POST, route.path, &headers, body.clone()).await?;
            if response.outcome == WriteOutcome::Done || deduplication == Deduplication::NoRetry {
                break response;
            }
            sleep(RETRY_DELAY).await;
        };
        route.record_outcome(&body, response.outcome);
        if response.outcome == WriteOutcome::Done {
            successes.record();
            route.record_position(&body, &response.body[0])?;
        }
        clients.pause(&mut rng, 0..2_000).await;
    }
    Ok(())
}

impl Route<'_> {
    fn record_outcome(&self, body: &str, outcome: WriteOutcome) {
        for destination in &self.destinations {
            destination.sent(body, outcome);
        }
    }

    fn record_position(&self, body: &str, appended: &Value) -> Check {
        for topic in self.destinations.iter().filter(|destination| !destination.is_queue()) {
            let partition = appended["partition"].as_u64().unwrap();
            topic.stored_at(partition, appended["first"].as_u64().unwrap(), body)?;
        }
        Ok(())
    }
}
