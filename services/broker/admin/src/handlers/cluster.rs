//! `/v1/cluster`: cluster status, membership and leadership transfer.

use std::sync::Arc;

use api::broker::{
    Broker as BrokerView, BrokerAddRequest, BrokerAdded, CLUSTER, CLUSTER_GROUPS, Cluster,
    ClusterStatus, GroupStatus, GroupStatusList, GroupStayed, MEMBER, MEMBER_DRAIN, MEMBER_UNDRAIN,
    MEMBERS, RECOVER, TRANSFER, TransferRequest, Transferred,
};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::cluster::TransferSummary;
use broker_core::directory::AnyGroup;
use broker_core::error::AdminError;
use broker_core::handlers::params::{RetryHeader, RetryKeyHeader};
use broker_core::handlers::retry_key::RetryKey;
use chassis::extract::{Json, Path, Query};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::routing::{delete, get, post};
use consensus::NodeId;
use erased::InsertEach as _;
use http::StatusCode;
use messaging::catalog::{BlockedReplicas, Catalog, Drain, Placement};
use messaging::ids::Name;
use raft_node::{MemberEntry, MemberList};
use serde::Deserialize;

use super::invalid;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(CLUSTER, get(show))
        .route(CLUSTER_GROUPS, get(groups))
        .merge(super::copy_limit::router())
        .route(MEMBERS, post(add))
        .route(MEMBER, delete(remove))
        .route(MEMBER_DRAIN, post(drain))
        .route(MEMBER_UNDRAIN, post(undrain))
        .route(RECOVER, post(super::recover::recover))
        .route(TRANSFER, post(transfer))
}

/// Get the cluster state
///
/// Returns the brokers, each with the bytes left and the estimated time of its replica copies.
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster",
    responses((status = 200, body = ClusterStatus, description = "The brokers and their load.")))]
async fn show(State(broker): State<Arc<Broker>>) -> Result<Json<ClusterStatus>, Problem> {
    let (catalog, members) = broker.cluster.cluster().await?;
    let cluster_id = broker.cluster.cluster_id();
    let copies = Box::pin(broker.cluster.copies(&catalog)).await;
    let mut status = ClusterStatus::new(cluster_id, cluster_view(&broker, &catalog, &members));
    for (view, member) in status.brokers.iter_mut().zip(&members.members) {
        view.incoming = copies.incoming(member.node);
        view.outgoing = copies.outgoing(member.node);
        if view.broker.draining {
            view.drain_blocked = describe_blocked(&catalog, member.node);
        }
    }
    status.waiting = copies.waiting();
    status.moves_per_second = copies.moves_per_second();
    let limit = broker.cluster.copy_limit(&catalog);
    if limit.overridden || status.moving > 0 || !copies.is_empty() {
        status.move_mib_per_second = Some(limit.mib_per_second);
    }
    Ok(Json(status))
}

/// Returns the reason why the drain of `node` cannot finish, with its remedy.
fn describe_blocked(catalog: &Catalog, node: NodeId) -> Option<String> {
    let BlockedReplicas { without_receiver, without_majority } = catalog.blocked_replicas(node);
    if without_receiver > 0 {
        let remedy = if catalog.reduces_replicas(node) {
            "add, start or undrain a broker"
        } else {
            "add, start or undrain a broker, or accept fewer replicas with --reduce-replicas"
        };
        return Some(format!(
            "no other broker can take {without_receiver} of its replicas; {remedy}"
        ));
    }
    (without_majority > 0).then(|| {
        format!(
            "too few replicas are usable in {without_majority} of its groups; start their brokers, or \
             recover or delete these groups"
        )
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct GroupParams {
    node: Option<String>,
    // `PageQuery` reads these two.
    #[serde(rename = "limit")]
    _limit: Option<String>,
    #[serde(rename = "cursor")]
    _cursor: Option<String>,
}

/// List replica placements
///
/// Returns the leader and replicas of every partition, queue and stream group, and the progress of
/// each replica that is being copied.
#[utoipa::path(get, path = "/v1/cluster/groups", tag = "cluster",
    params(PageQuery,
        ("node" = Option<String>, Query,
            description = "Lists only groups with a replica on this broker (id or name).")),
    responses(
        (status = 200, body = Paged<GroupStatusList>, description = "The placements."),
        (status = 404, description = "`member-not-found`")))]
async fn groups(
    State(broker): State<Arc<Broker>>,
    Query(GroupParams { node, .. }): Query<GroupParams>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<GroupStatusList>>, Problem> {
    broker.node.complete_directory()?;
    let node = match node {
        Some(node) => Some(broker.cluster.find_broker(&node).await?.node),
        None => None,
    };
    let (catalog, _) = broker.cluster.cluster().await?;
    let is_selected =
        |placement: &Placement| node.is_none_or(|node| placement.replica(node).is_some());
    let groups = catalog.groups().iter().filter(|(_, placement)| is_selected(placement));
    let mut page: Vec<_> = groups.collect();
    let cursor = query.page(&mut page, |(group, _)| group.0.to_be_bytes())?;
    let running = Box::pin(broker.cluster.copies(&catalog)).await;
    let mut statuses = Vec::with_capacity(page.len());
    for (id, placement) in page {
        let replicas = running.of_group(*id);
        let copies = replicas.map(|(node, copy)| broker.cluster.describe_copy(*node, copy));
        let view = broker.cluster.group_view(&catalog, *id, placement);
        statuses.push(GroupStatus::new(view, copies.collect()));
    }
    Ok(Json(Paged::new(GroupStatusList::from(statuses), cursor)))
}

/// Add a broker
///
/// Registers a new member. Start it with the returned command; the cluster then rebalances replicas
/// onto it.
#[utoipa::path(post, path = "/v1/cluster/members", tag = "cluster", params(RetryKeyHeader),
    request_body = BrokerAddRequest,
    responses(
        (status = 201, body = BrokerAdded, description = "The member id and the start command."),
        (status = 409, description = "`already-exists`: the name or URL is in use. `conflict`: \
            another membership change is in progress.")))]
async fn add(
    State(broker): State<Arc<Broker>>,
    key: RetryKey,
    Json(request): Json<BrokerAddRequest>,
) -> Result<(StatusCode, Json<BrokerAdded>), Problem> {
    let keyed = key.with_body(&request);
    let added = broker.idempotency.once(keyed, |_| add_broker(&broker, request)).await?;
    Ok((StatusCode::CREATED, Json(added)))
}

async fn add_broker(broker: &Broker, request: BrokerAddRequest) -> Result<BrokerAdded, Problem> {
    let BrokerAddRequest { name, peer_url } = request;
    let added = broker.cluster.add_broker(name.unwrap_or_default(), peer_url).await;
    let (node, members) = with_broker_names(broker, added).await?;
    let command = start_command(node, &members);
    Ok(BrokerAdded { id: node.to_string(), command })
}

/// Remove a broker
///
/// Removes a broker permanently. It must host no replicas: drain it first, or wait until the
/// replicas of a failed broker are replaced.
#[utoipa::path(delete, path = "/v1/cluster/members/{id}", tag = "cluster",
    params(("id" = String, Path, description = "Id or name of the broker.")),
    responses(
        (status = 204, description = "The broker was removed."),
        (status = 404, description = "`member-not-found`"),
        (status = 409, description = "`conflict`: the broker hosts replicas, or another membership \
            change is in progress."),
        (status = 412, description = "`precondition-failed`: too few of the remaining brokers are \
            reachable.")))]
async fn remove(
    State(broker): State<Arc<Broker>>,
    Path(id): Path<String>,
) -> Result<StatusCode, Problem> {
    let node = broker.cluster.find_broker(&id).await?.node;
    with_broker_names(&broker, broker.cluster.remove_broker(node).await).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DrainParams {
    reduce_replicas: bool,
}

/// Drain a broker
///
/// Starts moving all replicas to other brokers. `GET /v1/cluster` shows the replicas and the bytes
/// that remain.
///
/// A replica stays until another broker can take it, unless `reduce_replicas` is set. The broker's
/// `drain_blocked` then has the reason.
#[utoipa::path(post, path = "/v1/cluster/members/{id}/drain", tag = "cluster",
    params(("id" = String, Path, description = "Id or name of the broker."), RetryHeader,
        ("reduce_replicas" = Option<bool>, Query,
            description = "Removes the replicas that no other broker can take, except the last one \
                of a group. Their data then has fewer copies. Default: false.")),
    responses(
        (status = 200, body = ClusterStatus, description = "The cluster state."),
        (status = 404, description = "`member-not-found`"),
        (status = 409, description = "`conflict`: no other broker can take a replica, or \
            `reduce_replicas` is set, and a broker runs an older release.")))]
async fn drain(
    State(broker): State<Arc<Broker>>,
    Path(id): Path<String>,
    Query(DrainParams { reduce_replicas }): Query<DrainParams>,
) -> Result<Json<ClusterStatus>, Problem> {
    let drain = if reduce_replicas { Drain::Reducing } else { Drain::Keeping };
    set_draining(broker, &id, Some(drain)).await
}

/// Undrain a broker
///
/// Allows the broker to host replicas again.
#[utoipa::path(post, path = "/v1/cluster/members/{id}/undrain", tag = "cluster",
    params(("id" = String, Path, description = "Id or name of the broker."), RetryHeader),
    responses(
        (status = 200, body = ClusterStatus, description = "The cluster state."),
        (status = 404, description = "`member-not-found`")))]
async fn undrain(
    State(broker): State<Arc<Broker>>,
    Path(id): Path<String>,
) -> Result<Json<ClusterStatus>, Problem> {
    set_draining(broker, &id, None).await
}

async fn set_draining(
    broker: Arc<Broker>,
    id: &str,
    drain: Option<Drain>,
) -> Result<Json<ClusterStatus>, Problem> {
    let node = broker.cluster.find_broker(id).await?.node;
    with_broker_names(&broker, broker.cluster.drain_broker(node, drain).await).await?;
    show(State(broker)).await
}

/// Transfer leadership
///
/// Transfers leadership of one partition, queue or stream group, or of all groups that a broker
/// leads. The transfer is immediate, and later rebalancing may move leadership again.
#[utoipa::path(post, path = "/v1/cluster/transfer", tag = "cluster", params(RetryKeyHeader),
    request_body = TransferRequest,
    responses(
        (status = 200, body = Transferred,
            description = "Leadership was transferred, or the target was already the leader."),
        (status = 400, description = "`invalid-request`: the request does not identify one source \
            and its target."),
        (status = 404, description = "`member-not-found`, `topic-not-found`, \
            `partition-not-found`, `queue-not-found` or `not-found`"),
        (status = 409,
            description = "`conflict`: the target hosts no replica, is unreachable or lags.")))]
async fn transfer(
    State(broker): State<Arc<Broker>>,
    key: RetryKey,
    Json(request): Json<TransferRequest>,
) -> Result<Json<Transferred>, Problem> {
    let transfer = |_| transfer_leadership(&broker, &request);
    broker.idempotency.once(key.with_body(&request), transfer).await.map(Json)
}

async fn transfer_leadership(
    broker: &Broker,
    request: &TransferRequest,
) -> Result<Transferred, Problem> {
    let source = TransferSource::of(request)?;
    let to = match &request.to {
        Some(to) => Some(broker.cluster.find_broker(to).await?),
        None => None,
    };
    if let TransferSource::From(from) = source {
        let from = broker.cluster.find_broker(from).await?.node;
        let to = to.map(|to| to.node);
        if to == Some(from) {
            return Err(invalid("`from` and `to` must be different brokers"));
        }
        return Ok(summary_view(broker.cluster.transfer_all(from, to).await));
    }
    let to = to.ok_or_else(|| invalid("`to` is required: the id or name of the new leader"))?;
    let handle = source.group(broker)?;
    let new_leader = broker.cluster.transfer(&handle, to.node).await?.map_err(|reason| {
        let detail = format!(
            "cannot transfer leadership of {} to broker `{}`: {reason}",
            handle.title(),
            to.info.name
        );
        Problem::new(Code::Conflict, detail)
    })?;
    Ok(Transferred {
        leader: Some(to.info.name),
        term: Some(new_leader.term.0),
        moved: new_leader.is_new.into(),
        stayed: Vec::new(),
    })
}

/// The groups whose leadership a request transfers.
enum TransferSource<'a> {
    Partition(&'a str, Option<u32>),
    Queue(&'a str),
    Streams(u32),
    From(&'a str),
}

impl<'a> TransferSource<'a> {
    fn of(request: &'a TransferRequest) -> Result<Self, Problem> {
        let TransferRequest { topic, partition, queue, streams, from, .. } = request;
        match (topic, queue, streams, from) {
            (Some(topic), None, None, None) => Ok(Self::Partition(topic, *partition)),
            _ if partition.is_some() => {
                Err(invalid("`partition` is only valid together with `topic`"))
            }
            (None, Some(queue), None, None) => Ok(Self::Queue(queue)),
            (None, None, Some(number), None) => Ok(Self::Streams(*number)),
            (None, None, None, Some(from)) => Ok(Self::From(from)),
            _ => Err(invalid("set exactly one of `topic`, `queue`, `streams` and `from`")),
        }
    }

    fn group(self, broker: &Broker) -> Result<AnyGroup, Problem> {
        let name = |name: &str| name.parse::<Name>().map_err(|error| invalid(error.to_string()));
        let directory = broker.node.directory();
        Ok(match self {
            Self::Partition(topic, partition) => {
                let topic = directory.topic(&name(topic)?)?;
                let partition = match partition {
                    Some(partition) => partition,
                    None if topic.partition_count() == 1 => 0,
                    None => {
                        return Err(invalid(
                            "`partition` is required because the topic has several partitions",
                        ));
                    }
                };
                AnyGroup::Partition(topic.partition(partition)?.clone())
            }
            Self::Queue(queue) => AnyGroup::Queue(directory.queue(&name(queue)?)?),
            Self::Streams(number) => {
                directory.check_caught_up()?;
                let found = directory.streams.get(number as usize).cloned();
                let not_found = || {
                    let count = directory.streams.len();
                    let detail = format!(
                        "stream group {number} does not exist; there are {count} stream groups, \
                         numbered from 0"
                    );
                    Problem::new(Code::NotFound, detail)
                };
                AnyGroup::Streams(found.ok_or_else(not_found)?)
            }
            Self::From(_) => return Err(invalid("`from` does not identify a single group")),
        })
    }
}

/// Converts the error of a membership change, with broker names in place of member ids.
async fn with_broker_names<T>(
    broker: &Broker,
    result: Result<T, AdminError>,
) -> Result<T, Problem> {
    let problem = match result {
        Ok(value) => return Ok(value),
        Err(error) => Problem::from(error),
    };
    let Ok((_, list)) = broker.cluster.cluster().await else { return Err(problem) };
    let named = list.members.iter().filter(|member| !member.info.name.is_empty());
    let detail = named.fold(problem.details().detail.clone(), |detail, member| {
        detail.replace(&member.node.to_string(), &member.info.name)
    });
    Err(Problem::new(problem.code(), detail))
}

fn summary_view(summary: TransferSummary) -> Transferred {
    /// Limits the size of the response.
    const MAX_STAYED: usize = 100;
    let stayed = summary.stayed.into_iter().take(MAX_STAYED);
    let stayed = stayed.map(|(group, reason)| GroupStayed { group: group.0, reason });
    Transferred { leader: None, term: None, moved: summary.moved, stayed: stayed.collect() }
}

fn cluster_view(broker: &Broker, catalog: &Catalog, members: &MemberList) -> Cluster {
    let lags = broker.cluster.lags();
    let members = members.members.iter();
    Cluster {
        leader: broker.cluster.catalog_leader(catalog),
        revision: catalog.revision(),
        groups: catalog.groups().len() as u64,
        moving: catalog.moving().len() as u64,
        leaving: catalog.leaving().values().map(|nodes| nodes.len() as u64).sum(),
        move_mib_per_second: None,
        brokers: members
            .map(|member| broker_view(catalog, member, lags.get(&member.node).copied()))
            .collect(),
    }
}

fn broker_view(catalog: &Catalog, member: &MemberEntry, lag_entries: Option<u64>) -> BrokerView {
    let node = member.node;
    let info = &member.info;
    let entry = catalog.brokers().get(&node);
    let announced = entry.map(|entry| &entry.announced);
    let load = catalog.load().of(node);
    BrokerView {
        id: node.to_string(),
        name: announced.map_or(&info.name, |announced| &announced.name).clone(),
        client_url: announced.map(|announced| announced.client_url.clone()).unwrap_or_default(),
        peer_url: announced.map_or(&info.peer_url, |announced| &announced.peer_url).clone(),
        zone: announced.map(|announced| announced.zone.clone()).unwrap_or_default(),
        awaited: entry.is_none(),
        up: entry.is_some_and(|entry| entry.up),
        draining: entry.is_some_and(|entry| entry.draining),
        votes: member.is_voter,
        replicas: load.replicas,
        preferred: load.preferred,
        lag_entries,
    }
}

/// Returns the command line that starts the new broker.
fn start_command(node: NodeId, members: &MemberList) -> String {
    let new = members.members.iter().find(|member| member.node == node);
    let (name, url) = new.map_or(("", ""), |new| (&*new.info.name, &*new.info.peer_url));
    let name = if name.is_empty() { "NAME" } else { name };
    let others = members.members.iter().filter(|other| other.node != node);
    let others = others.filter(|other| !other.info.is_awaited && !other.info.peer_url.is_empty());
    let mut peers: std::collections::BTreeMap<&str, &str> =
        others.map(|other| (&*other.info.name, &*other.info.peer_url)).insert_each();
    peers.insert(name, url);
    let listen =
        url.trim_start_matches("http://").trim_start_matches("https://").trim_end_matches('/');
    let peers = serde_json::json!(peers);
    format!(
        "quartet-broker --node {name} --data-dir ./data/{name} --peer-listen {listen} \
         --listen 127.0.0.1:PORT --set cluster.initial_state=existing \
         --set 'cluster.initial_peers={peers}'"
    )
}

#[derive(utoipa::OpenApi)]
#[openapi(
    paths(
        show,
        groups,
        add,
        remove,
        drain,
        undrain,
        super::recover::recover,
        transfer,
        super::copy_limit::show,
        super::copy_limit::set,
        super::copy_limit::update,
        super::copy_limit::reset
    ),
    components(schemas(GroupStatusList, Cluster)),
    tags((name = "cluster",
        description = "Broker membership, replica placement, leadership and backups."))
)]
pub(super) struct Api;
