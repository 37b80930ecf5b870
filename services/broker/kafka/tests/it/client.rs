//! A connection that sends requests and decodes their responses.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use kafka::protocol::apis::api_versions::{ApiVersion, ApiVersionsRequest};
use kafka::protocol::apis::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use kafka::protocol::apis::sasl_handshake::SaslHandshakeRequest;
use kafka::protocol::{ApiKey, Request, RequestHeader, Response, ResponseCode, apis};
use runtime::net::TcpStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// A response that takes longer fails the test.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A request, with the type of its response.
pub(crate) trait Call: Into<Request> {
    type Response;

    fn unwrap(response: Response) -> Self::Response;
}

macro_rules! calls {
    ($($api:ident: $module:ident::{$request:ident, $response:ident},)*) => {$(
        impl Call for apis::$module::$request {
            type Response = apis::$module::$response;

            fn unwrap(response: Response) -> Self::Response {
                let Response::$api(body) = response else { panic!("unexpected {response:?}") };
                body
            }
        }
    )*};
}

calls! {
    AlterClientQuotas: alter_client_quotas::{AlterClientQuotasRequest, AlterClientQuotasResponse},
    AlterPartitionReassignments: alter_partition_reassignments::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse},
    CreateAcls: create_acls::{CreateAclsRequest, CreateAclsResponse},
    DescribeAcls: describe_acls::{DescribeAclsRequest, DescribeAclsResponse},
    DescribeClientQuotas: describe_client_quotas::{DescribeClientQuotasRequest, DescribeClientQuotasResponse},
    DescribeCluster: describe_cluster::{DescribeClusterRequest, DescribeClusterResponse},
    DescribeLogDirs: describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse},
    DescribeQuorum: describe_quorum::{DescribeQuorumRequest, DescribeQuorumResponse},
    DescribeTopicPartitions: describe_topic_partitions::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse},
    ElectLeaders: elect_leaders::{ElectLeadersRequest, ElectLeadersResponse},
    ListConfigResources: list_config_resources::{ListConfigResourcesRequest, ListConfigResourcesResponse},
    ListPartitionReassignments: list_partition_reassignments::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse},
    OffsetForLeaderEpoch: offset_for_leader_epoch::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse},
    Produce: produce::{ProduceRequest, ProduceResponse},
    Fetch: fetch::{FetchRequest, FetchResponse},
    ListOffsets: list_offsets::{ListOffsetsRequest, ListOffsetsResponse},
    Metadata: metadata::{MetadataRequest, MetadataResponse},
    OffsetCommit: offset_commit::{OffsetCommitRequest, OffsetCommitResponse},
    ConsumerGroupDescribe: consumer_group_describe::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse},
    OffsetDelete: offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse},
    TxnOffsetCommit: txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse},
    OffsetFetch: offset_fetch::{OffsetFetchRequest, OffsetFetchResponse},
    FindCoordinator: find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse},
    JoinGroup: join_group::{JoinGroupRequest, JoinGroupResponse},
    Heartbeat: heartbeat::{HeartbeatRequest, HeartbeatResponse},
    LeaveGroup: leave_group::{LeaveGroupRequest, LeaveGroupResponse},
    SyncGroup: sync_group::{SyncGroupRequest, SyncGroupResponse},
    DescribeGroups: describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse},
    ListGroups: list_groups::{ListGroupsRequest, ListGroupsResponse},
    SaslHandshake: sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse},
    ApiVersions: api_versions::{ApiVersionsRequest, ApiVersionsResponse},
    CreateTopics: create_topics::{CreateTopicsRequest, CreateTopicsResponse},
    DeleteTopics: delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse},
    DeleteRecords: delete_records::{DeleteRecordsRequest, DeleteRecordsResponse},
    InitProducerId: init_producer_id::{InitProducerIdRequest, InitProducerIdResponse},
    AddPartitionsToTxn: add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse},
    AddOffsetsToTxn: add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse},
    EndTxn: end_txn::{EndTxnRequest, EndTxnResponse},
    WriteTxnMarkers: write_txn_markers::{WriteTxnMarkersRequest, WriteTxnMarkersResponse},
    DescribeTransactions: describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse},
    ListTransactions: list_transactions::{ListTransactionsRequest, ListTransactionsResponse},
    DescribeConfigs: describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse},
    AlterConfigs: alter_configs::{AlterConfigsRequest, AlterConfigsResponse},
    SaslAuthenticate: sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse},
    DescribeUserScramCredentials: describe_user_scram_credentials::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse},
    DescribeProducers: describe_producers::{DescribeProducersRequest, DescribeProducersResponse},
    CreatePartitions: create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse},
    DeleteGroups: delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse},
    IncrementalAlterConfigs: incremental_alter_configs::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse},
    ConsumerGroupHeartbeat: consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse},
}

pub(crate) struct Client {
    stream: TcpStream,
    /// The versions that the broker has listed.
    pub(crate) served: Vec<ApiVersion>,
    next_correlation_id: i32,
    /// The requests that await a response, from the oldest on.
    in_flight: VecDeque<RequestHeader>,
}

impl Client {
    /// Connects, and requests the broker's versions.
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut client =
            Self { stream, served: Vec::new(), next_correlation_id: 0, in_flight: VecDeque::new() };
        client.served = client.call_version(ApiVersionsRequest::default(), 0).await.api_keys;
        client
    }

    pub(crate) fn versions(&self, api: ApiKey) -> std::ops::RangeInclusive<i16> {
        let served = self.served.iter().find(|served| served.api_key == api.number()).unwrap();
        served.min_version..=served.max_version
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Returns `None` if the broker has closed the connection.
    pub(crate) async fn read_frame(&mut self) -> Option<Bytes> {
        let read = async {
            let len = self.stream.read_u32().await.ok()?;
            let mut frame = vec![0; len as usize];
            self.stream.read_exact(&mut frame).await.unwrap();
            Some(frame.into())
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, read)
            .await
            .expect("the broker neither responds nor closes")
    }

    pub(crate) async fn assert_closed(&mut self) {
        assert_eq!(self.read_frame().await, None);
    }

    pub(crate) async fn send_version(&mut self, request: impl Into<Request>, version: i16) {
        let request = request.into();
        self.next_correlation_id += 1;
        let header = request
            .header(version)
            .correlation_id(self.next_correlation_id)
            .client_id(Some("test".to_owned()));
        self.write(&request.encode(&header).concat()).await;
        self.in_flight.push_back(header);
    }

    /// Sends a request in the highest version that the broker serves. `Produce` and `Fetch` use the
    /// highest one that names topics.
    pub(crate) async fn send(&mut self, request: impl Into<Request>) {
        let request = request.into();
        let version = match request.api() {
            ApiKey::Produce | ApiKey::Fetch => 12,
            api => *self.versions(api).end(),
        };
        self.send_version(request, version).await;
    }

    /// Sends a request that has no response.
    pub(crate) async fn send_one_way(&mut self, request: impl Into<Request>) {
        self.send(request).await;
        self.in_flight.pop_back();
    }

    /// Returns the response to the oldest request, or `None` if the connection was closed.
    pub(crate) async fn try_receive<C: Call>(&mut self) -> Option<C::Response> {
        let sent = self.in_flight.pop_front().unwrap();
        let frame = self.read_frame().await?;
        let api = ApiKey::from_number(sent.request_api_key).unwrap();
        let (header, response) = Response::decode(&frame, api, sent.request_api_version).unwrap();
        assert_eq!(header.correlation_id, sent.correlation_id);
        Some(C::unwrap(response))
    }

    pub(crate) async fn receive<C: Call>(&mut self) -> C::Response {
        self.try_receive::<C>().await.expect("the broker has closed the connection")
    }

    pub(crate) async fn call<C: Call>(&mut self, request: C) -> C::Response {
        self.send(request).await;
        self.receive::<C>().await
    }

    pub(crate) async fn call_version<C: Call>(&mut self, request: C, version: i16) -> C::Response {
        self.send_version(request, version).await;
        self.receive::<C>().await
    }

    pub(crate) async fn try_log_in(&mut self, token: &str) -> SaslAuthenticateResponse {
        let handshake = self.call(SaslHandshakeRequest::default().mechanism("PLAIN".into())).await;
        assert_eq!(handshake.error_code, ResponseCode::NONE);
        let message = format!("\0user\0{token}");
        self.call(SaslAuthenticateRequest::default().auth_bytes(message.into())).await
    }

    pub(crate) async fn log_in(&mut self, token: &str) {
        assert_eq!(self.try_log_in(token).await.error_code, ResponseCode::NONE);
    }
}
