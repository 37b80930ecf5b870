//! The span of a request other than `Produce`, `Fetch` and `OffsetCommit`.

use broker_core::node::Node;
use broker_core::trace::{DeliveryKey, PendingSpan};
use chassis::operation_span::OperationSpan;
use kafka::Error;
use kafka::protocol::Request;
use kafka::protocol::apis::find_coordinator::GROUP_KEY_TYPE;
use telemetry::trace::{ActiveSpan, Span, Value, WithContext as _};

use super::{DESTINATION, GROUP, PARTITION, Tracer, fail, shortened};
use crate::results::ItemResult;

const TRANSACTIONAL_ID: &str = "quartet.kafka.transactional_id";
const TRANSACTION_OUTCOME: &str = "quartet.kafka.transaction.outcome";

/// The span of a request that has no response yet.
pub(crate) enum RequestSpan {
    /// The request changes something, and is traced.
    Started(PendingSpan),
    /// A commit whose offsets the broker remembers if it succeeds, for the span of the next one.
    Commit { span: PendingSpan, positions: Vec<(DeliveryKey, i64)> },
    /// Idle clients send this request too, so its span starts only if it fails.
    OnFailure(Span),
}

impl RequestSpan {
    pub(super) fn started(span: OperationSpan) -> Self {
        Self::Started(PendingSpan::new(span, None))
    }

    pub(crate) async fn run<F: Future + Unpin>(&mut self, request: F) -> F::Output {
        match self {
            Self::Started(span) | Self::Commit { span, .. } => span.run(request).await,
            Self::OnFailure(_) => request.untraced().await,
        }
    }

    pub(crate) fn finish(self, node: &Node, result: &ItemResult<'_>) {
        let mut span = match self {
            Self::Started(span) => span,
            Self::Commit { span, positions } => {
                if result.error().is_none() {
                    for (key, offset) in positions {
                        node.tracer.remember_commit(key, offset);
                    }
                }
                span
            }
            Self::OnFailure(span) => {
                if span.is_recorded() && result.error().is_some() {
                    ResultSummary::of(result).record(&mut span.start());
                }
                return;
            }
        };
        let summary = span.may_be_recorded().then(|| ResultSummary::of(result));
        span.finish(&node.late_lookups, move |mut span| {
            if let Some(summary) = summary
                && let Some(span) = span.recorded()
            {
                summary.record(span);
            }
            span.succeed();
        });
    }
}

/// The facts about a response that its span needs. The span may end after the response is sent.
struct ResultSummary {
    attributes: Vec<(&'static str, String)>,
    error: Option<Error>,
}

impl ResultSummary {
    fn of(result: &ItemResult<'_>) -> Self {
        let mut attributes = Vec::new();
        if let Some(topic) = result.topic {
            attributes.push((DESTINATION, shortened(topic).to_owned()));
        }
        if let Some(partition) = result.partition {
            attributes.push((PARTITION, partition.to_string()));
        }
        if let Some(group) = result.group {
            attributes.push((GROUP, shortened(group).to_owned()));
        }
        Self { attributes, error: result.error() }
    }

    fn record(self, span: &mut ActiveSpan) {
        for (name, value) in self.attributes {
            span.set(name, value);
        }
        if let Some(error) = &self.error {
            fail(span, error);
        }
    }
}

impl Tracer<'_> {
    pub(crate) fn request_span(self, request: &Request) -> RequestSpan {
        let api = request.api().name();
        let mut span = self.describe(Span::server(api), api);
        if let Some(group) = group(request) {
            span = span.attr(GROUP, shortened(group));
        }
        if let Some(id) = transactional_id(request) {
            span = span.attr(TRANSACTIONAL_ID, shortened(id));
        }
        if let Request::EndTxn(request) = request {
            let outcome = if request.committed { "committed" } else { "aborted" };
            span = span.attr(TRANSACTION_OUTCOME, Value::constant(outcome));
        }
        if is_change(request) {
            RequestSpan::started(OperationSpan::start(span))
        } else {
            RequestSpan::OnFailure(span)
        }
    }
}

/// Returns the consumer group of a request that concerns exactly one.
fn group(request: &Request) -> Option<&str> {
    match request {
        Request::FindCoordinator(request) if request.key_type == GROUP_KEY_TYPE => {
            match &request.coordinator_keys[..] {
                [] => Some(&request.key),
                [key] => Some(key),
                _ => None,
            }
        }
        Request::AddOffsetsToTxn(request) => Some(&request.group_id),
        Request::JoinGroup(request) => Some(&request.group_id),
        Request::SyncGroup(request) => Some(&request.group_id),
        Request::Heartbeat(request) => Some(&request.group_id),
        Request::LeaveGroup(request) => Some(&request.group_id),
        Request::ConsumerGroupHeartbeat(request) => Some(&request.group_id),
        Request::TxnOffsetCommit(request) => Some(&request.group_id),
        Request::OffsetDelete(request) => Some(&request.group_id),
        Request::OffsetFetch(request) => match &request.groups[..] {
            [] => Some(&request.group_id),
            [group] => Some(&group.group_id),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the transactional ID of a producer's request.
fn transactional_id(request: &Request) -> Option<&str> {
    match request {
        Request::InitProducerId(request) => request.transactional_id.as_deref(),
        Request::AddPartitionsToTxn(request) => Some(&request.v3_and_below_transactional_id),
        Request::AddOffsetsToTxn(request) => Some(&request.transactional_id),
        Request::TxnOffsetCommit(request) => Some(&request.transactional_id),
        Request::EndTxn(request) => Some(&request.transactional_id),
        _ => None,
    }
}

/// Returns false for heartbeats, and for the lookups that clients and monitoring tools repeat.
fn is_change(request: &Request) -> bool {
    if let Request::InitProducerId(request) = request {
        return request.transactional_id.is_some();
    }
    // In the consumer protocol, a heartbeat without a positive epoch joins or leaves.
    if let Request::ConsumerGroupHeartbeat(request) = request {
        return request.member_epoch <= 0;
    }
    !matches!(
        request,
        Request::Heartbeat(_)
            | Request::ConsumerGroupDescribe(_)
            | Request::Metadata(_)
            | Request::DescribeTopicPartitions(_)
            | Request::OffsetForLeaderEpoch(_)
            | Request::DescribeCluster(_)
            | Request::DescribeQuorum(_)
            | Request::DescribeLogDirs(_)
            | Request::DescribeAcls(_)
            | Request::DescribeClientQuotas(_)
            | Request::ListPartitionReassignments(_)
            | Request::ListConfigResources(_)
            | Request::DescribeTransactions(_)
            | Request::ListTransactions(_)
            | Request::FindCoordinator(_)
            | Request::ListOffsets(_)
            | Request::OffsetFetch(_)
            | Request::DescribeGroups(_)
            | Request::ListGroups(_)
            | Request::DescribeConfigs(_)
    )
}
