//! Producers commit, abort and abandon transactions that span two partitions. A consumer with
//! `read_committed` must see all records of a committed transaction, and none of any other.
//!
//! The producers use version 2 of the protocol, because the older one allows a delayed request to split
//! a transaction.

use std::cell::RefCell;

use futures_util::FutureExt as _;
use http::Method;
use kafka::ErrorCode;
use kafka::protocol::apis::end_txn::EndTxnRequest;
use kafka::protocol::apis::init_producer_id::InitProducerIdRequest;
use kafka::protocol::{Request, Response, ResponseCode};
use serde_json::json;
use sim::{Check, Rng, ensure};
use tokio::time::sleep;

use super::batch::{Batch, Producer, base_offset};
use super::client::{Client, Target, error_code};
use super::consumer::{follow, read_all};
use crate::broker::clients::{Clients, RETRY_DELAY, all, beside};
use crate::broker::history::History;
use crate::broker::record::{Partition, WriteOutcome};
use crate::broker::rest::configure;
use crate::progress::Successes;

const TOPIC: &str = "ledger";
const PARTITIONS: usize = 2;
const TRANSACTIONAL_IDS: [&str; 2] = ["payments", "refunds"];
/// Short enough that a long fault lets a transaction expire.
const TRANSACTION_TIMEOUT_MS: i32 = 10_000;

/// The errors of a producer whose transaction has expired, or whose delayed `InitProducerId` has fenced it.
const FENCED: [ErrorCode; 3] =
    [ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch, ErrorCode::InvalidTxnState];

/// An acknowledged record of a transaction.
#[derive(Debug)]
struct Write {
    partition: usize,
    offset: u64,
    body: String,
}

/// A transaction whose commit was requested.
struct Commit {
    writes: Vec<Write>,
}

pub(in crate::broker) async fn create(clients: &Clients) -> Check {
    let settings = json!({ "partitions": PARTITIONS });
    configure(clients, Method::PUT, &format!("/v1/topics/{TOPIC}"), settings).await
}

pub(in crate::broker) async fn run(clients: &Clients) -> Check {
    let history = History::of_topic(TOPIC);
    let commits = RefCell::new(Vec::new());
    let mut producers = Vec::new();
    for (node, id) in clients.two_nodes().into_iter().zip(TRANSACTIONAL_IDS) {
        let application = Application {
            clients,
            client: Client::new(clients, node),
            successes: clients
                .progress
                .failover_client(&format!("transactional producer {id}"), node),
            history: &history,
            commits: &commits,
            id,
        };
        producers.push(application.run().boxed_local());
    }
    let partitions = 0..PARTITIONS as i32;
    let consumer = |partition| follow(clients, &history, partition).boxed_local();
    let traffic = async {
        all(producers).await?;
        clients.until("the consumers have every record", async || history.check_delivered()).await
    };
    beside(partitions.clone().map(consumer).collect(), traffic).await?;

    let mut stored = Vec::new();
    for partition in partitions {
        stored.push(read_all(clients, TOPIC, partition).await?);
    }
    commits.borrow().iter().try_for_each(|commit| commit.check_is_atomic(&stored))?;
    history.check(&stored)
}

impl Commit {
    fn check_is_atomic(&self, stored: &[Partition]) -> Check {
        let is_visible =
            |write: &&Write| stored[write.partition].get(&write.offset) == Some(&write.body);
        let (visible, hidden): (Vec<_>, Vec<_>) = self.writes.iter().partition(is_visible);
        let is_atomic = visible.is_empty() || hidden.is_empty();
        ensure!(is_atomic, "{TOPIC}: a transaction has committed {visible:?}, but not {hidden:?}");
        Ok(())
    }
}

/// The owner of one transactional ID.
struct Application<'a> {
    clients: &'a Clients,
    client: Client,
    successes: Successes,
    history: &'a History,
    commits: &'a RefCell<Vec<Commit>>,
    id: &'static str,
}

impl Application<'_> {
    async fn run(self) -> Check {
        let clients = self.clients;
        let mut rng = clients.world.rng();
        let mut next = None;
        for number in (0..).take_while(|_| clients.are_producing()) {
            let producer = match next {
                Some(producer) => producer,
                None => self.init().await?,
            };
            next = self.transact(producer, number, &mut rng).await?;
            clients.pause(&mut rng, 0..2_000).await;
        }
        Ok(())
    }

    const fn coordinator(&self) -> Target {
        Target::Coordinator { transactional_id: self.id }
    }

    /// Starts a new producer, which aborts the open transaction of the previous one.
    async fn init(&self) -> Result<Producer, String> {
        let request = InitProducerIdRequest::default().transactional_id(Some(self.id.to_owned()));
        let request = request.transaction_timeout_ms(TRANSACTION_TIMEOUT_MS).into();
        loop {
            if let Some(Response::InitProducerId(issued)) =
                self.call(self.coordinator(), &request).await?
            {
                return Ok(self.producer(issued.producer_id, issued.producer_epoch));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    const fn producer(&self, id: i64, epoch: i16) -> Producer {
        Producer { id, epoch, transactional_id: Some(self.id) }
    }

    /// Runs one transaction. Returns the producer of the next one, or `None` if this one must restart.
    async fn transact(
        &self,
        producer: Producer,
        number: u64,
        rng: &mut Rng,
    ) -> Result<Option<Producer>, String> {
        let mut sequences = [0; PARTITIONS];
        let mut writes = Vec::new();
        for position in 0..2 + rng.index(2) {
            let partition = (position + number as usize) % PARTITIONS;
            let body = format!("{}-{number}-{position}", self.id);
            // No consumer may see the record before the producer requests the commit.
            self.history.sent(&body, WriteOutcome::Rejected);
            let sequence = sequences[partition];
            sequences[partition] += 1;
            let batch = Batch { partition: partition as i32, sequence, bodies: vec![body.clone()] };
            let leader = Target::Leader { topic: TOPIC, partition: batch.partition };
            let Some(response) = self.call(leader, &batch.request(TOPIC, producer)).await? else {
                return Ok(None);
            };
            writes.push(Write { partition, offset: base_offset(&response), body });
            self.clients.pause(rng, 0..600).await;
        }
        match rng.index(10) {
            // The producer crashes.
            0 => Ok(None),
            1..=3 => self.end(producer, EndTxnRequest::default().committed(false)).await,
            _ => self.commit(producer, writes).await,
        }
    }

    async fn commit(
        &self,
        producer: Producer,
        writes: Vec<Write>,
    ) -> Result<Option<Producer>, String> {
        writes.iter().for_each(|write| self.history.sent(&write.body, WriteOutcome::Unknown));
        let next = self.end(producer, EndTxnRequest::default().committed(true)).await?;
        if next.is_some() {
            for Write { partition, offset, body } in &writes {
                self.history.sent(body, WriteOutcome::Done);
                self.history.stored_at(*partition as u64, *offset, body)?;
            }
        }
        self.commits.borrow_mut().push(Commit { writes });
        Ok(next)
    }

    async fn end(
        &self,
        producer: Producer,
        decision: EndTxnRequest,
    ) -> Result<Option<Producer>, String> {
        let request = decision.transactional_id(self.id.to_owned()).producer_id(producer.id);
        let request = request.producer_epoch(producer.epoch).into();
        let Some(Response::EndTxn(ended)) = self.call(self.coordinator(), &request).await? else {
            return Ok(None);
        };
        ensure!(ended.producer_id >= 0, "{}: EndTxn has returned no new epoch", self.id);
        Ok(Some(self.producer(ended.producer_id, ended.producer_epoch)))
    }

    /// Retries a request until it succeeds. Returns `None` if the producer is fenced.
    async fn call(&self, target: Target, request: &Request) -> Result<Option<Response>, String> {
        let response = loop {
            match self.client.call(target, request).await {
                Some(response) => break response,
                None => sleep(RETRY_DELAY).await,
            }
        };
        let code = error_code(&response);
        let api = request.api().name();
        if FENCED.iter().any(|fenced| code == *fenced) {
            tracing::info!(id = self.id, api, ?code, "the producer is fenced");
            return Ok(None);
        }
        ensure!(code == ResponseCode::NONE, "{}: {api} got the fatal error {code:?}", self.id);
        self.successes.record();
        Ok(Some(response))
    }
}
