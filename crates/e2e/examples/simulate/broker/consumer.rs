//! A client that receives and settles the messages of a queue or a subscription.

use futures_util::FutureExt as _;
use serde_json::{Value, json};
use sim::{Check, ensure};
use tokio::time::sleep;

use super::clients::{Clients, RETRY_DELAY, Task};
use super::history::History;
use super::rest::{Rest, items};

/// Short, so that an abandoned message soon returns.
pub(super) const ACK_DEADLINE_SECONDS: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Settlement {
    Ack,
    Nack,
}

/// A queue or a subscription, and what its consumers do with a message.
pub(super) struct Source<'a> {
    pub(super) path: &'static str,
    pub(super) history: &'a History,
    pub(super) settlement: Settlement,
}

impl Source<'_> {
    /// Returns an endless consumer for each of two nodes.
    pub(super) fn consumers<'a>(&'a self, clients: &'a Clients) -> Vec<Task<'a>> {
        clients.two_nodes().map(|node| self.consume(clients, node).boxed_local()).into()
    }

    async fn consume(&self, clients: &Clients, node: usize) -> Check {
        let Self { path, history, .. } = self;
        let successes = clients.progress.client(&format!("consumer of {path}"), node);
        let rest = Rest::new(clients, node);
        let mut rng = clients.world.rng();
        let receive = format!("{path}/{}", if history.is_queue() { "receive" } else { "pull" });
        loop {
            let started = clients.world.now();
            let earlier_deliveries = history.deliveries();
            let response = rest.post(&receive, &json!({ "max": 10, "wait_seconds": 3 })).await?;
            let Ok(received) = response.success() else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let mut handled = Vec::new();
            for message in items(&received["messages"]) {
                history.delivered(text(&message["data"]), text(&message["id"]), started)?;
                // The consumer abandons the rest, which must return after their deadline.
                if rng.chance(9, 10) {
                    handled.push(message);
                }
            }
            let is_settled = handled.is_empty() || self.settle(clients, &rest, &handled).await?;
            // An empty response is progress only if another consumer is served, or no message waits.
            let is_delivering =
                history.deliveries() > earlier_deliveries || history.check_delivered().is_ok();
            if is_settled && is_delivering {
                successes.record();
            }
        }
    }

    /// Returns true if the broker has processed the request.
    async fn settle(
        &self,
        clients: &Clients,
        rest: &Rest,
        messages: &[&Value],
    ) -> Result<bool, String> {
        let action = if self.settlement == Settlement::Ack { "ack" } else { "nack" };
        let ack_ids: Vec<_> = messages.iter().map(|message| &message["ack_id"]).collect();
        let request = json!({ "ack_ids": ack_ids });
        let response = rest.post(&format!("{}/{action}", self.path), &request).await?;
        let Ok(settled) = response.success() else { return Ok(false) };
        for (message, result) in messages.iter().zip(items(&settled["results"])) {
            if self.settlement == Settlement::Ack && result["result"] == "ok" {
                self.history.acked(text(&message["data"]), clients.world.now());
            }
        }
        Ok(true)
    }

    /// Waits until the source has no backlog. If its consumers ack, they must also have every message.
    pub(super) async fn until_empty(&self, clients: &Clients) -> Check {
        let rest = Rest::new(clients, 0);
        let backlog = if self.history.is_queue() { "messages" } else { "lag" };
        let is_empty = async || {
            let view = rest.get(self.path).await?;
            ensure!(view["stats"][backlog] == 0, "{}", view["stats"]);
            // A message can fail all of its deliveries without reaching a consumer.
            if self.settlement == Settlement::Ack { self.history.check_delivered() } else { Ok(()) }
        };
        clients.until(&format!("{} has delivered its messages", self.path), is_empty).await
    }
}

pub(super) fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_else(|| panic!("{string} is not a string"))
}
