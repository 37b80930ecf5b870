//! The coordinator of transactions.

use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::add_offsets_to_txn::AddOffsetsToTxnRequest;
use kafka::protocol::apis::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use kafka::protocol::apis::api_versions::ApiVersionsRequest;
use kafka::protocol::apis::delete_topics::DeleteTopicsRequest;
use kafka::protocol::apis::describe_transactions::{DescribeTransactionsRequest, TransactionState};
use kafka::protocol::apis::end_txn::EndTxnRequest;
use kafka::protocol::apis::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use kafka::protocol::apis::list_transactions::ListTransactionsRequest;
use kafka::protocol::apis::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use testkit::eventually;

use crate::brokers::{Auth, CONSUMER, SingleBroker, WRITER, single_broker};
use crate::client::Client;
use crate::requests::{batch, fetch_request, produce_request};

/// The positions of fields in the header of a batch.
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const PRODUCER_AT: usize = 43;
const TRANSACTIONAL_BIT: u8 = 0x10;
pub(crate) const READ_COMMITTED: i8 = 1;
const OK: ResponseCode = ResponseCode::NONE;

/// The errors after which a client sends the same request again.
fn is_retriable(code: ResponseCode) -> bool {
    use ErrorCode::{ConcurrentTransactions, CoordinatorNotAvailable, NotCoordinator};
    [ConcurrentTransactions, CoordinatorNotAvailable, NotCoordinator]
        .iter()
        .any(|retried| code == *retried)
}

fn init_request(id: &str) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .transactional_id(Some(id.into()))
        .transaction_timeout_ms(600_000)
}

async fn init(client: &mut Client, request: InitProducerIdRequest) -> InitProducerIdResponse {
    eventually("the coordinator replies", async || {
        let response = client.call(request.clone()).await;
        if is_retriable(response.error_code) { Err(format!("{response:?}")) } else { Ok(response) }
    })
    .await
}

async fn describe(client: &mut Client, id: &str) -> TransactionState {
    let request = DescribeTransactionsRequest::default().transactional_ids(vec![id.into()]);
    client.call(request).await.transaction_states.remove(0)
}

pub(crate) async fn wait_for_state(client: &mut Client, id: &str, state: &str) {
    eventually("the transaction has the state", async || {
        let described = describe(client, id).await;
        if described.transaction_state == state { Ok(()) } else { Err(format!("{described:?}")) }
    })
    .await;
}

/// Returns the last stable offset of partition 0, and the first offsets of its aborted transactions.
async fn stable_end_and_aborted(client: &mut Client, topic: &str) -> (i64, Vec<i64>) {
    client.send(fetch_request(topic, 0, 0).isolation_level(READ_COMMITTED)).await;
    let fetched = client.receive_fetched().await;
    assert_eq!(fetched.error_code, OK);
    let aborted = fetched.aborted_transactions.unwrap_or_default();
    (fetched.last_stable_offset, aborted.iter().map(|aborted| aborted.first_offset).collect())
}

#[derive(Clone, Copy)]
pub(crate) struct Producer {
    name: &'static str,
    pub(crate) id: i64,
    pub(crate) epoch: i16,
}

impl Producer {
    pub(crate) async fn start(client: &mut Client, name: &'static str) -> Self {
        let response = init(client, init_request(name)).await;
        assert_eq!(response.error_code, OK);
        Self { name, id: response.producer_id, epoch: response.producer_epoch }
    }

    /// The request adds partition 0 of each topic.
    fn add_request(self, topics: &[&str]) -> AddPartitionsToTxnRequest {
        let topic = |name: &&str| {
            AddPartitionsToTxnTopic::default().name((*name).into()).partitions(vec![0])
        };
        AddPartitionsToTxnRequest::default()
            .v3_and_below_transactional_id(self.name.into())
            .v3_and_below_producer_id(self.id)
            .v3_and_below_producer_epoch(self.epoch)
            .v3_and_below_topics(topics.iter().map(topic).collect())
    }

    async fn add(self, client: &mut Client, topics: &[&str], version: i16) -> Vec<ResponseCode> {
        eventually("the coordinator replies", async || {
            let response = client.call_version(self.add_request(topics), version).await;
            let topics = response.results_by_topic_v3_and_below.iter();
            let codes: Vec<_> =
                topics.map(|topic| topic.results_by_partition[0].partition_error_code).collect();
            if is_retriable(codes[0]) { Err(format!("{codes:?}")) } else { Ok(codes) }
        })
        .await
    }

    fn add_group_request(self, group: &str) -> AddOffsetsToTxnRequest {
        AddOffsetsToTxnRequest::default()
            .transactional_id(self.name.into())
            .producer_id(self.id)
            .producer_epoch(self.epoch)
            .group_id(group.into())
    }

    pub(crate) fn end_request(self, committed: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .transactional_id(self.name.into())
            .producer_id(self.id)
            .producer_epoch(self.epoch)
            .committed(committed)
    }

    async fn produce(self, client: &mut Client, topic: &str, sequence: i32) -> ResponseCode {
        let mut bytes = batch(&["value"]).to_vec();
        bytes[ATTRIBUTES_AT + 1] |= TRANSACTIONAL_BIT;
        let fields =
            [&self.id.to_be_bytes()[..], &self.epoch.to_be_bytes(), &sequence.to_be_bytes()];
        let fields = fields.concat();
        bytes[PRODUCER_AT..][..fields.len()].copy_from_slice(&fields);
        let crc = crc32c::crc32c(&bytes[ATTRIBUTES_AT..]);
        bytes[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
        let request = produce_request(topic, 0, bytes.into());
        client.send(request.transactional_id(Some(self.name.into()))).await;
        client.receive_produced().await.error_code
    }

    /// Writes a record, and lets the broker add its partition to the transaction.
    async fn add_and_produce(
        self,
        client: &mut Client,
        topic: &str,
        sequence: i32,
    ) -> ResponseCode {
        eventually("the coordinator replies", async || {
            let code = self.produce(client, topic, sequence).await;
            if code == ErrorCode::NotEnoughReplicas { Err(format!("{code:?}")) } else { Ok(code) }
        })
        .await
    }

    /// Ends the transaction, and returns the producer with its next epoch.
    async fn end_epoch(self, client: &mut Client, committed: bool) -> Self {
        let response = client.call(self.end_request(committed)).await;
        assert_eq!(response.error_code, OK);
        Self { id: response.producer_id, epoch: response.producer_epoch, ..self }
    }

    /// Adds the topics to the transaction, and writes one record to each.
    pub(crate) async fn write(self, client: &mut Client, topics: &[&str], sequence: i32) {
        assert_eq!(self.add(client, topics, 3).await, vec![OK; topics.len()]);
        for topic in topics {
            assert_eq!(self.produce(client, topic, sequence).await, OK);
        }
    }
}

#[tokio::test]
async fn consecutive_transactions_end_in_all_partitions() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let topics = ["orders", "invoices"];
    for topic in topics {
        client.create(topic, 1).await;
    }
    let producer = Producer::start(&mut client, "payments").await;
    assert_eq!(
        client.call(producer.end_request(true)).await.error_code,
        ErrorCode::InvalidTxnState
    );
    for (sequence, committed) in (0..).zip([true, false, true]) {
        producer.write(&mut client, &topics, sequence).await;
        assert_eq!(stable_end_and_aborted(&mut client, "orders").await.0, i64::from(sequence) * 2);
        // The second request is a retry.
        for _ in 0..2 {
            assert_eq!(client.call(producer.end_request(committed)).await.error_code, OK);
        }
    }
    wait_for_state(&mut client, "payments", "CompleteCommit").await;
    for topic in topics {
        assert_eq!(stable_end_and_aborted(&mut client, topic).await, (6, vec![2]));
    }
    assert_eq!(producer.produce(&mut client, "orders", 3).await, ErrorCode::InvalidTxnState);
    broker.stop().await;
}

#[tokio::test]
async fn fenced_producer_gets_error_code_of_its_version() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let old = Producer::start(&mut client, "payments").await;
    old.write(&mut client, &["orders"], 0).await;
    let new = Producer::start(&mut client, "payments").await;
    assert_eq!((new.id, new.epoch), (old.id, old.epoch + 2));
    assert_eq!(stable_end_and_aborted(&mut client, "orders").await, (2, vec![0]));

    assert_eq!(old.produce(&mut client, "orders", 1).await, ErrorCode::InvalidProducerEpoch);
    let next_epoch = init_request("payments").producer_id(old.id).producer_epoch(old.epoch);
    for (version, expected) in
        [(1, ErrorCode::InvalidProducerEpoch), (2, ErrorCode::ProducerFenced)]
    {
        assert_eq!(old.add(&mut client, &["orders"], version).await[0], expected);
        assert_eq!(
            client.call_version(old.add_group_request("g"), version).await.error_code,
            expected
        );
        assert_eq!(client.call_version(old.end_request(true), version).await.error_code, expected);
        assert_eq!(client.call_version(next_epoch.clone(), version + 2).await.error_code, expected);
    }
    broker.stop().await;
}

#[tokio::test]
async fn invalid_initialization_is_rejected() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    for (request, expected) in [
        (init_request(""), ErrorCode::InvalidRequest),
        (init_request(&"x".repeat(1_025)), ErrorCode::InvalidRequest),
        (init_request("a").producer_id(7), ErrorCode::InvalidRequest),
        (init_request("a").transaction_timeout_ms(0), ErrorCode::InvalidTransactionTimeout),
        (init_request("a").transaction_timeout_ms(900_001), ErrorCode::InvalidTransactionTimeout),
    ] {
        let response = init(&mut client, request).await;
        assert_eq!((response.error_code, response.producer_id), (expected.into(), -1));
    }
    let longest = init(&mut client, init_request(&"x".repeat(1_024))).await;
    assert_eq!(longest.error_code, OK);
    let idempotent = InitProducerIdRequest::default().producer_id(7).producer_epoch(3);
    let response = client.call(idempotent).await;
    assert!(response.producer_id > 7 && response.producer_epoch == 0, "{response:?}");
    broker.stop().await;
}

#[tokio::test]
async fn timeout_aborts_transaction_and_fences_producer() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let response = init(&mut client, init_request("slow").transaction_timeout_ms(1)).await;
    let producer = Producer { name: "slow", id: response.producer_id, epoch: 0 };
    // The timeout can pass before the response.
    producer.add(&mut client, &["orders"], 3).await;
    wait_for_state(&mut client, "slow", "CompleteAbort").await;
    assert_eq!(producer.produce(&mut client, "orders", 0).await, ErrorCode::InvalidProducerEpoch);
    assert_eq!(client.call(producer.end_request(true)).await.error_code, ErrorCode::ProducerFenced);
    broker.stop().await;
}

#[tokio::test]
async fn commit_completes_although_topics_are_deleted_or_recreated() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let topics = ["kept", "deleted", "recreated"];
    for topic in topics {
        client.create(topic, 1).await;
    }
    let producer = Producer::start(&mut client, "payments").await;
    producer.write(&mut client, &topics, 0).await;
    let delete =
        DeleteTopicsRequest::default().topic_names(vec!["deleted".into(), "recreated".into()]);
    let deleted = client.call_version(delete, 3).await;
    assert!(deleted.responses.iter().all(|topic| topic.error_code == OK), "{deleted:?}");
    client.create("recreated", 1).await;
    assert_eq!(producer.produce(&mut client, "recreated", 1).await, ErrorCode::InvalidTxnState);

    assert_eq!(client.call(producer.end_request(true)).await.error_code, OK);
    wait_for_state(&mut client, "payments", "CompleteCommit").await;
    assert_eq!(stable_end_and_aborted(&mut client, "kept").await, (2, vec![]));
    producer.write(&mut client, &["recreated"], 0).await;
    broker.stop().await;
}

#[tokio::test]
async fn token_limits_ids_topics_and_groups() {
    let SingleBroker { broker, address, client: mut admin } = single_broker(Auth::Tokens).await;
    for topic in ["orders", "secret"] {
        admin.create(topic, 1).await;
    }
    let foreign = Producer::start(&mut admin, "secret-1").await;
    let mut client = Client::connect(address).await;
    client.log_in(WRITER).await;
    let denied = ErrorCode::TransactionalIdAuthorizationFailed;
    assert_eq!(init(&mut client, init_request("secret-1")).await.error_code, denied);
    assert_eq!(foreign.add(&mut client, &["orders"], 3).await[0], denied);
    assert_eq!(client.call(foreign.end_request(false)).await.error_code, denied);
    assert_eq!(describe(&mut client, "secret-1").await.error_code, denied);

    let producer = Producer::start(&mut client, "orders-1").await;
    let codes = producer.add(&mut client, &["orders", "secret", "orders-missing"], 3).await;
    let expected = [
        ErrorCode::OperationNotAttempted,
        ErrorCode::TopicAuthorizationFailed,
        ErrorCode::UnknownTopicOrPartition,
    ];
    assert_eq!(codes, expected.map(ResponseCode::from));
    let added = client.call(producer.add_group_request("orders")).await;
    assert_eq!(added.error_code, ErrorCode::GroupAuthorizationFailed);
    assert_eq!(describe(&mut client, "orders-1").await.transaction_state, "Empty");
    assert_eq!(list(&mut client, ListTransactionsRequest::default()).await, ["orders-1"]);
    assert_eq!(abort(&mut client, producer, false).await, ErrorCode::ClusterAuthorizationFailed);

    let mut consumer = Client::connect(address).await;
    consumer.log_in(CONSUMER).await;
    assert_eq!(init(&mut consumer, init_request("orders-1")).await.error_code, denied);
    broker.stop().await;
}

async fn list(client: &mut Client, request: ListTransactionsRequest) -> Vec<String> {
    eventually("every coordinator replies", async || {
        let response = client.call(request.clone()).await;
        if response.error_code != OK {
            return Err(format!("{response:?}"));
        }
        let states = response.transaction_states.into_iter();
        let mut ids: Vec<_> = states.map(|state| state.transactional_id).collect();
        ids.sort();
        Ok(ids)
    })
    .await
}

/// Sends a marker for partition 0 of `orders`, as `kafka-transactions.sh abort` does.
async fn abort(client: &mut Client, producer: Producer, is_commit: bool) -> ResponseCode {
    let topic = WritableTxnMarkerTopic::default().name("orders".into()).partition_indexes(vec![0]);
    let marker = WritableTxnMarker::default()
        .producer_id(producer.id)
        .producer_epoch(producer.epoch)
        .transaction_result(is_commit)
        .topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().markers(vec![marker]);
    eventually("the coordinator replies", async || {
        let code = client.call(request.clone()).await.markers[0].topics[0].partitions[0].error_code;
        if is_retriable(code) { Err(format!("{code:?}")) } else { Ok(code) }
    })
    .await
}

#[tokio::test]
async fn operator_lists_describes_and_aborts_whole_transaction() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    for topic in ["orders", "invoices"] {
        client.create(topic, 1).await;
    }
    let idle = Producer::start(&mut client, "idle").await;
    let producer = Producer::start(&mut client, "busy").await;
    producer.write(&mut client, &["orders", "invoices"], 0).await;

    let all = ListTransactionsRequest::default;
    let states = all().state_filters(vec!["Ongoing".into(), "Dead".into(), "Odd".into()]);
    assert_eq!(list(&mut client, all()).await, ["busy", "idle"]);
    assert_eq!(list(&mut client, states.clone()).await, ["busy"]);
    assert_eq!(client.call(states).await.unknown_state_filters, ["Odd"]);
    assert_eq!(list(&mut client, all().producer_id_filters(vec![idle.id])).await, ["idle"]);
    assert_eq!(list(&mut client, all().duration_filter(3_600_000)).await, ["idle"]);
    let pattern = |text: &str| all().transactional_id_pattern(Some(text.into()));
    assert_eq!(list(&mut client, pattern("b.*|dle")).await, ["busy"]);
    assert_eq!(client.call(pattern("a)(b")).await.error_code, ErrorCode::InvalidRegularExpression);

    let described = describe(&mut client, "busy").await;
    let topics: Vec<_> = described.topics.iter().map(|topic| topic.topic.as_str()).collect();
    assert_eq!((described.transaction_timeout_ms, topics), (600_000, vec!["invoices", "orders"]));
    assert_eq!(describe(&mut client, "idle").await.transaction_start_time_ms, -1);
    let unknown = eventually("the coordinator replies", async || {
        let code = describe(&mut client, "unknown").await.error_code;
        if is_retriable(code) { Err(format!("{code:?}")) } else { Ok(code) }
    });
    assert_eq!(unknown.await, ErrorCode::TransactionalIdNotFound);

    assert_eq!(abort(&mut client, producer, true).await, ErrorCode::InvalidRequest);
    assert_eq!(abort(&mut client, producer, false).await, OK);
    wait_for_state(&mut client, "busy", "CompleteAbort").await;
    assert_eq!(stable_end_and_aborted(&mut client, "invoices").await, (2, vec![0]));
    assert_eq!(client.call(producer.end_request(true)).await.error_code, ErrorCode::ProducerFenced);
    broker.stop().await;
}

#[tokio::test]
async fn delayed_requests_do_not_affect_transaction_of_next_epoch() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    for topic in ["orders", "invoices"] {
        client.create(topic, 1).await;
    }
    let first = Producer::start(&mut client, "payments").await;
    assert_eq!(first.add_and_produce(&mut client, "orders", 0).await, OK);
    let second = first.end_epoch(&mut client, true).await;
    assert_eq!((second.id, second.epoch), (first.id, first.epoch + 1));
    assert_eq!(second.add_and_produce(&mut client, "orders", 0).await, OK);

    assert_eq!(client.call(first.end_request(true)).await.error_code, ErrorCode::ProducerFenced);
    for (topic, sequence) in [("orders", 1), ("invoices", 0)] {
        let code = first.add_and_produce(&mut client, topic, sequence).await;
        assert_eq!(code, ErrorCode::InvalidProducerEpoch);
    }
    second.end_epoch(&mut client, false).await;
    wait_for_state(&mut client, "payments", "CompleteAbort").await;
    assert_eq!(stable_end_and_aborted(&mut client, "orders").await, (4, vec![2]));
    assert_eq!(stable_end_and_aborted(&mut client, "invoices").await, (0, vec![]));
    broker.stop().await;
}

#[tokio::test]
async fn client_that_knows_feature_gets_next_epoch_after_explicit_add() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let named = ApiVersionsRequest::default().client_software_name("test".into());
    let feature = client.call(named).await.finalized_features.remove(1);
    assert_eq!((feature.name.as_str(), feature.max_version_level), ("transaction.version", 2));
    let producer = Producer::start(&mut client, "payments").await;
    producer.write(&mut client, &["orders"], 0).await;
    assert_eq!(producer.end_epoch(&mut client, true).await.epoch, producer.epoch + 1);
    broker.stop().await;
}

#[tokio::test]
async fn write_adds_nothing_that_token_does_not_cover() {
    let SingleBroker { broker, address, client: mut admin } = single_broker(Auth::Tokens).await;
    let mut client = Client::connect(address).await;
    client.log_in(WRITER).await;
    for (id, topic, expected) in [
        ("secret-1", "orders", ErrorCode::TransactionalIdAuthorizationFailed),
        ("orders-1", "secret", ErrorCode::TopicAuthorizationFailed),
    ] {
        admin.create(topic, 1).await;
        let producer = Producer::start(&mut admin, id).await;
        assert_eq!(producer.add_and_produce(&mut client, topic, 0).await, expected);
        assert_eq!(describe(&mut admin, id).await.transaction_state, "Empty");
    }
    broker.stop().await;
}
