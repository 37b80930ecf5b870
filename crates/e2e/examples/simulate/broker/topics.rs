//! Producers publish to a topic, while a reader follows its partitions and a subscription consumes them.

use futures_util::FutureExt as _;
use http::Method;
use serde_json::json;
use sim::{Check, ensure};

use super::clients::{Clients, all, beside};
use super::consumer::{ACK_DEADLINE_SECONDS, Settlement, Source, text};
use super::history::History;
use super::producer::{Deduplication, Route, produce};
use super::record::Partition;
use super::rest::{Rest, configure, items};

const TOPIC: &str = "/v1/topics/log";
const SUBSCRIPTION: &str = "/v1/topics/log/subscriptions/all";
const PARTITIONS: u64 = 2;

pub(super) async fn create(clients: &Clients) -> Check {
    configure(clients, Method::PUT, TOPIC, json!({ "partitions": PARTITIONS })).await?;
    let settings = json!({ "ack_deadline_seconds": ACK_DEADLINE_SECONDS, "start": "earliest" });
    configure(clients, Method::PUT, SUBSCRIPTION, settings).await
}

pub(super) async fn run(clients: &Clients) -> Check {
    let history = History::of_topic("log");
    let routes = [Route { path: "/v1/topics/log/messages", destinations: vec![&history] }];
    let subscription =
        Source { path: SUBSCRIPTION, history: &history, settlement: Settlement::Ack };
    let [first, second] = clients.two_nodes();
    let producers = vec![
        produce(clients, first, &routes, Deduplication::NoRetry).boxed_local(),
        produce(clients, first, &routes, Deduplication::SequenceNumber).boxed_local(),
        produce(clients, second, &routes, Deduplication::IdempotencyKey).boxed_local(),
    ];
    let mut readers = subscription.consumers(clients);
    readers.push(follow(clients, &history).boxed_local());
    let traffic = async {
        all(producers).await?;
        subscription.until_empty(clients).await
    };
    beside(readers, traffic).await?;

    let rest = Rest::new(clients, second);
    let mut stored = Vec::new();
    for number in 0..PARTITIONS {
        stored.push(
            clients.until("the topic is readable", async || read_all(&rest, number).await).await?,
        );
    }
    history.check(&stored)
}

/// Reads the new messages of each partition in turn. None of them may change later.
async fn follow(clients: &Clients, history: &History) -> Check {
    let [node, _] = clients.two_nodes();
    let successes = clients.progress.client("reader of log", node);
    let rest = Rest::new(clients, node);
    let mut rng = clients.world.rng();
    let mut partitions = vec![Partition::new(); PARTITIONS as usize];
    loop {
        for (number, partition) in (0..).zip(&mut partitions) {
            let start = partition.len() as u64;
            if read_page(&rest, number, partition).await?.is_some() {
                successes.record();
            }
            for (offset, body) in partition.range(start..) {
                history.stored_at(number, *offset, body)?;
            }
            clients.pause(&mut rng, 0..3_000).await;
        }
    }
}

async fn read_all(rest: &Rest, number: u64) -> Result<Partition, String> {
    let mut partition = Partition::new();
    while read_page(rest, number, &mut partition).await?.ok_or("the read has failed")? > 0 {}
    Ok(partition)
}

/// Appends the next messages to `partition`. Returns their number, or `None` if the read has failed.
async fn read_page(
    rest: &Rest,
    number: u64,
    partition: &mut Partition,
) -> Result<Option<usize>, String> {
    let path = format!("{TOPIC}/messages?partition={number}&from={}&limit=500", partition.len());
    let response = rest.send(Method::GET, &path, &[], String::new()).await?;
    let Ok(page) = response.success() else { return Ok(None) };
    let messages = items(&page["messages"]);
    for message in messages {
        let offset = partition.len() as u64;
        ensure!(
            message["offset"] == offset,
            "log: expected offset {number}:{offset}, read {message}"
        );
        partition.insert(offset, text(&message["data"]).to_owned());
    }
    Ok(Some(messages.len()))
}
