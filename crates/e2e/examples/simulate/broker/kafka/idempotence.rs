//! Idempotent producers pipeline and retry their batches. Each record must be stored once and in order.
//!
//! The producers are short-lived, because a partition is most at risk while it does not know a producer:
//! the second batch can reach a new leader while the first still waits at a stalled one.

use std::time::Duration;

use futures_util::FutureExt as _;
use http::Method;
use kafka::ErrorCode;
use kafka::protocol::apis::init_producer_id::InitProducerIdRequest;
use kafka::protocol::{Response, ResponseCode};
use serde_json::json;
use sim::{Check, Rng, ensure};
use tokio::sync::watch;
use tokio::time::sleep;

use super::batch::{Batch, Producer, base_offset};
use super::client::{Client, Target, error_code};
use super::consumer::{follow, read_all};
use crate::broker::clients::{Clients, RETRY_DELAY, all, beside};
use crate::broker::history::History;
use crate::broker::record::WriteOutcome;
use crate::broker::rest::configure;
use crate::progress::Successes;

const TOPIC: &str = "records";
const LEADER: Target = Target::Leader { topic: TOPIC, partition: 0 };
/// Kafka's limit for an idempotent producer.
const MAX_IN_FLIGHT: usize = 5;

pub(in crate::broker) async fn create(clients: &Clients) -> Check {
    configure(clients, Method::PUT, &format!("/v1/topics/{TOPIC}"), json!({})).await
}

pub(in crate::broker) async fn run(clients: &Clients) -> Check {
    let history = History::of_topic(TOPIC);
    let producers = clients.two_nodes().map(|node| produce(clients, node, &history).boxed_local());
    let traffic = async {
        all(producers.into()).await?;
        clients.until("the consumer has every record", async || history.check_delivered()).await
    };
    beside(vec![follow(clients, &history, 0).boxed_local()], traffic).await?;
    history.check(&[read_all(clients, TOPIC, 0).await?])
}

/// Runs one producer after another, until the producers stop.
async fn produce(clients: &Clients, node: usize, history: &History) -> Check {
    let successes = clients.progress.failover_client("idempotent Kafka producer", node);
    let client = Client::new(clients, node);
    let mut rng = clients.world.rng();
    while clients.are_producing() {
        let producer = init(&client).await?;
        clients.pause(&mut rng, 0..3_000).await;
        let acknowledged = watch::Sender::new(0);
        let session =
            Session { client: &client, history, successes: &successes, producer, acknowledged };
        session.send_batches(&mut rng).await?;
    }
    Ok(())
}

async fn init(client: &Client) -> Result<Producer, String> {
    let request = InitProducerIdRequest::default().into();
    loop {
        if let Some(Response::InitProducerId(issued)) =
            client.call(Target::AnyBroker, &request).await
        {
            ensure!(issued.error_code == ResponseCode::NONE, "InitProducerId got {issued:?}");
            return Ok(Producer {
                id: issued.producer_id,
                epoch: issued.producer_epoch,
                transactional_id: None,
            });
        }
        sleep(RETRY_DELAY).await;
    }
}

/// The life of one producer ID.
struct Session<'a> {
    client: &'a Client,
    history: &'a History,
    successes: &'a Successes,
    producer: Producer,
    /// The sequence number below which all records are acknowledged.
    acknowledged: watch::Sender<i32>,
}

impl Session<'_> {
    /// Sends each batch at its own time, whether or not the earlier ones are acknowledged.
    async fn send_batches(&self, rng: &mut Rng) -> Check {
        let mut sends = Vec::new();
        let mut sequence = 0;
        let mut delay = Duration::ZERO;
        for _ in 0..2 + rng.index(MAX_IN_FLIGHT - 1) {
            let end = sequence + 1 + rng.index(3) as i32;
            let bodies = (sequence..end).map(|number| format!("{}#{number}", self.producer.id));
            let batch = Batch { partition: 0, sequence, bodies: bodies.collect() };
            sends.push(self.send(batch, delay).boxed_local());
            sequence = end;
            delay += Duration::from_millis(rng.one_of(&[0, 0, 300, 2_500]));
        }
        all(sends).await
    }

    async fn send(&self, batch: Batch, delay: Duration) -> Check {
        sleep(delay).await;
        batch.bodies.iter().for_each(|body| self.history.sent(body, WriteOutcome::Unknown));
        let mut acknowledged = self.acknowledged.subscribe();
        loop {
            let is_stored = self.attempt(&batch).await?;
            // As in Kafka's clients, only the oldest batch is retried.
            acknowledged.wait_for(|next| *next == batch.sequence).await.unwrap();
            if is_stored {
                self.acknowledged.send_replace(batch.sequence + batch.bodies.len() as i32);
                return Ok(());
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns true if the broker has acknowledged the batch.
    async fn attempt(&self, batch: &Batch) -> Result<bool, String> {
        let is_oldest = *self.acknowledged.borrow() == batch.sequence;
        let request = batch.request(TOPIC, self.producer);
        let Some(response) = self.client.call(LEADER, &request).await else { return Ok(false) };
        let code = error_code(&response);
        if code == ErrorCode::OutOfOrderSequenceNumber && !is_oldest {
            return Ok(false);
        }
        if code == ResponseCode::NONE {
            for (offset, body) in (base_offset(&response)..).zip(&batch.bodies) {
                self.history.stored_at(0, offset, body)?;
            }
        } else {
            // Kafka's clients treat this code as a success without an offset.
            let is_duplicate = code == ErrorCode::DuplicateSequenceNumber;
            ensure!(
                is_duplicate,
                "{TOPIC}: the batch {:?} got the fatal error {code:?}",
                batch.bodies
            );
        }
        batch.bodies.iter().for_each(|body| self.history.sent(body, WriteOutcome::Done));
        self.successes.record();
        Ok(true)
    }
}
