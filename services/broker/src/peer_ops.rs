//! Operations that other brokers ask for.

use std::time::Duration;

use api::problem::Code;
use chassis::operation_span::OperationSpan;
use chassis::problem::{Problem, chain};
use consensus::GroupId;
use messaging::catalog::CATALOG;
use raft_node::Leadership;
use telemetry::trace::{Span, Value};
use tokio::sync::watch;

use super::route::peer_probe::Now;
use super::route::propose::Propose;
use super::route::wire::{self, Head};
use super::route::{At, By, Handle as _, Kind, Late, Op, Route, run_here};
use crate::backup::SourceRequest;
use crate::broker::Broker;
use crate::cluster::leader_transfer::HandOver;
use crate::cluster::{CatalogWrite, RecoverReplica};
use crate::delivery::{settle, span_links};
use crate::directory::{PartitionHandle, QueueHandle, StreamsHandle};
use crate::error::{LogError, MessageError};
use crate::queues::receive;
use crate::queues::redrive::{self, task};
use crate::replicas::Whole;
use crate::subscriptions::pull;
use crate::topics::{fanout, read, stats};
use crate::{catalog, request_reply, streams, trace, webhooks};

/// So many elections may fail before a copy is taken for one that is cut off.
const ELECTIONS: u64 = 3;

/// Carries out what another broker asks for, and encodes the answer.
pub(crate) async fn serve(late: &Late, body: &[u8]) -> Result<Vec<u8>, Problem> {
    let broker = late.get().ok_or_else(starting)?;
    let Some((head, op)) = wire::decode_head(body) else {
        return Err(refused(
            "cannot decode the peer request; the brokers may run different releases",
        ));
    };
    check(broker, &head)?;
    let group = head.group;
    let answer = match head.kind {
        Kind::ProposeToQueue => run::<Propose<QueueHandle>>(broker, group, op).await,
        Kind::ProposeToPartition => run::<Propose<PartitionHandle>>(broker, group, op).await,
        Kind::ConfigureQueue => run::<catalog::ConfigureQueue>(broker, group, op).await,
        Kind::ConfigurePartition => run::<catalog::ConfigurePartition>(broker, group, op).await,
        Kind::Receive => run::<receive::Receive>(broker, group, op).await,
        Kind::SettleJobs => run::<settle::SettleJobs>(broker, group, op).await,
        Kind::Peek => run::<redrive::Peek>(broker, group, op).await,
        Kind::Redrive => run::<redrive::Redrive>(broker, group, op).await,
        Kind::QueueLook => run::<stats::QueueLook>(broker, group, op).await,
        Kind::Take => run::<pull::Take>(broker, group, op).await,
        Kind::Ready => run::<pull::Ready>(broker, group, op).await,
        Kind::SettleMessages => run::<settle::SettleMessages>(broker, group, op).await,
        Kind::Seek => run::<stats::Seek>(broker, group, op).await,
        Kind::SubscriptionLook => run::<stats::SubscriptionLook>(broker, group, op).await,
        Kind::PartitionLook => run::<stats::PartitionLook>(broker, group, op).await,
        Kind::Page => run::<read::Page>(broker, group, op).await,
        Kind::Grown => run::<read::Grown>(broker, group, op).await,
        Kind::Locate => run::<read::Locate>(broker, group, op).await,
        Kind::WholeQueue => run::<Whole<QueueHandle>>(broker, group, op).await,
        Kind::WholePartition => run::<Whole<PartitionHandle>>(broker, group, op).await,
        Kind::Moves => run::<task::Moves>(broker, group, op).await,
        Kind::Answer => run::<request_reply::Answer>(broker, group, op).await,
        Kind::Question => run::<request_reply::Question>(broker, group, op).await,
        Kind::Feed => run::<fanout::Feed>(broker, group, op).await,
        Kind::ProposeToStreams => run::<Propose<StreamsHandle>>(broker, group, op).await,
        Kind::StreamLook => run::<streams::Look>(broker, group, op).await,
        Kind::StreamGrown => run::<streams::Grown>(broker, group, op).await,
        Kind::StreamUsed => run::<streams::Used>(broker, group, op).await,
        Kind::WholeStreams => run::<Whole<StreamsHandle>>(broker, group, op).await,
        Kind::HandOverQueue => run::<HandOver<QueueHandle>>(broker, group, op).await,
        Kind::HandOverPartition => run::<HandOver<PartitionHandle>>(broker, group, op).await,
        Kind::HandOverStreams => run::<HandOver<StreamsHandle>>(broker, group, op).await,
        Kind::PushLook => run::<webhooks::PushLook>(broker, group, op).await,
        Kind::PauseQuery => run::<crate::webhooks::pauses::PauseQuery>(broker, group, op).await,
        Kind::OldestLook => run::<stats::OldestLook>(broker, group, op).await,
        Kind::WriteCatalog => write_catalog(broker, op).await,
        Kind::Backup => backup(broker, group, op).await,
        Kind::RecoverReplica => recover_replica(broker, group, op).await,
    };
    answer.ok_or_else(|| {
        refused("cannot decode the peer operation; the brokers may run different releases")
    })
}

fn check(broker: &Broker, head: &Head) -> Result<(), Problem> {
    if head.version != wire::VERSION {
        return Err(refused("incompatible peer protocol version; upgrade the older broker"));
    }
    if head.cluster != broker.shared.peers.cluster() {
        return Err(refused(
            "the calling broker belongs to another cluster; compare cluster.token on both brokers",
        ));
    }
    if broker.shared.groups.is_fenced(head.from) {
        return Err(refused("the calling broker was removed by --force-new-cluster"));
    }
    if head.to != broker.node() {
        return Err(refused("the request is for another broker that previously used this address"));
    }
    Ok(())
}

/// Nothing was done.
fn refused(detail: &'static str) -> Problem {
    Problem::new(Code::InvalidRequest, detail)
}

/// The span of a peer call. The server span cannot show its error, which is in a 200 response.
fn peer_span(kind: Kind, group: GroupId) -> OperationSpan {
    OperationSpan::child(|| {
        let method = format!("quartet.broker.Peer/{kind:?}");
        Span::internal(method.clone())
            .attr("rpc.system.name", Value::constant("quartet"))
            .attr("rpc.method", method)
            .attr("quartet.group", group.0)
    })
}

/// Nothing, if the operation cannot be read.
async fn run<O: Op>(broker: &Broker, group: GroupId, op: &[u8]) -> Option<Vec<u8>> {
    let op: O = wire::decode(op)?;
    let mut span = peer_span(O::KIND, group);
    let lookup = span
        .recorded()
        .and_then(|_| O::On::find(&broker.directory(), group).and_then(|on| op.links(broker, &on)));
    let execute = span.instrument(carry_out(broker, group, op));
    let (links, outcome) = span_links::alongside(Vec::from_iter(lookup), execute).await;
    span_links::link(&mut span, links);
    trace::finish(span, &outcome);
    if let Err(MessageError::Log(error @ LogError::Unreadable { .. }, _)) = &outcome {
        // The reply cannot carry the file and offset.
        tracing::error!(group = group.0, error = chain(error), "peer request failed");
    }
    Some(wire::encode_answer(&outcome))
}

async fn write_catalog(broker: &Broker, write: &[u8]) -> Option<Vec<u8>> {
    let write: CatalogWrite = wire::decode(write)?;
    let span = peer_span(Kind::WriteCatalog, CATALOG);
    let outcome = span.instrument(write.execute(broker)).await;
    trace::finish(span, &outcome);
    Some(wire::encode_answer(&outcome))
}

async fn backup(broker: &Broker, group: GroupId, request: &[u8]) -> Option<Vec<u8>> {
    let request: SourceRequest = wire::decode(request)?;
    let span = peer_span(Kind::Backup, group);
    let reply = span.instrument(Box::pin(request.execute(broker, group))).await;
    span.succeed();
    Some(wire::encode_answer(&Ok::<_, MessageError>(reply)))
}

async fn recover_replica(broker: &Broker, group: GroupId, request: &[u8]) -> Option<Vec<u8>> {
    let request: RecoverReplica = wire::decode(request)?;
    let span = peer_span(Kind::RecoverReplica, group);
    let outcome = span.instrument(request.execute(broker, group)).await;
    trace::finish(span, &outcome);
    Some(wire::encode_answer(&outcome))
}

async fn carry_out<O: Op>(
    broker: &Broker,
    group: GroupId,
    op: O,
) -> Result<O::Answer, MessageError> {
    let handle = O::On::find(&broker.directory(), group).ok_or(LogError::NotHere)?;
    let (group, led) = match handle.port().route()? {
        Route::Leading { group, led } => (group, Some(led)),
        _ if O::BY == By::ThisCopy => (handle.port().group().ok_or(LogError::NotHere)?, None),
        Route::Member { group, .. } if O::BY == By::AnyMember => (group, None),
        Route::Member { leader, .. } => {
            let hint = leader.filter(|leader| *leader != broker.node());
            return Err(LogError::NoLeader { hint }.into());
        }
        Route::Elsewhere => return Err(LogError::NotHere.into()),
    };
    let at = At { broker: broker.clone(), handle: handle.clone(), group: group.clone(), led };
    if !O::MAY_REPEAT || op.wait_ms() == 0 {
        return op.run(at).await;
    }
    tokio::select! {
        outcome = run_here(op, at) => outcome,
        // What is new does not come by here. The caller may reach others.
        () = is_lost(broker, group.leadership()) => Err(LogError::NotHere.into()),
    }
}

/// Resolves when nobody has led for as long as some elections take, as far as is known here.
pub(crate) async fn is_lost(broker: &Broker, mut leadership: watch::Receiver<Leadership>) {
    let patience = Duration::from_millis(ELECTIONS * broker.shared.cluster.members.election_ms);
    loop {
        // A group that has ended is left, which is another matter.
        if leadership.wait_for(|now| now.leader.is_none()).await.is_err() {
            return std::future::pending().await;
        }
        let led = leadership.wait_for(|now| now.leader.is_some());
        if tokio::time::timeout(patience, led).await.is_err() {
            return;
        }
    }
}

/// What time it is here.
pub(crate) fn time(late: &Late) -> Result<Now, Problem> {
    let broker = late.get().ok_or_else(starting)?;
    let time = &broker.shared.time;
    Ok(Now { unix_ms: time.wall_ms(), cluster_ms: Some(time.now_ms()), is_new: time.is_new() })
}

fn starting() -> Problem {
    Problem::new(Code::Unavailable, "this broker is starting; retry shortly")
}
