//! Rejection of conflicting clusters and duplicate names.

use client::etcd::{
    CLUSTER_PREFIX, ClusterKeys, RangeRequest, Registration, RegistrationState, RejectionKind,
};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::Server;
use super::background_tasks::{TaskGroup, config, until};

struct Member {
    group: TaskGroup,
    registration: Registration,
    cluster_id: watch::Sender<Option<String>>,
    _listener: TcpListener,
}

impl Member {
    async fn start(server: &Server, name: &str, cluster: Option<&str>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = config(name, listener.local_addr().unwrap().port());
        let (cluster_id, id) = watch::channel(cluster.map(str::to_owned));
        let group = TaskGroup::new();
        let stop = group.stop.clone();
        let registration =
            Registration::start_member(server.client(), config, id, &group.tasks, stop);
        Self { group, registration, cluster_id, _listener: listener }
    }

    /// Waits until the node is registered (`None`) or rejected.
    async fn outcome(&self) -> Option<RejectionKind> {
        let rejection = self.registration.rejection();
        tokio::select! {
            () = self.registered() => None,
            () = until("the registration is rejected", &rejection, Option::is_some) => {
                rejection.borrow().as_ref().map(|rejection| rejection.kind)
            }
        }
    }

    async fn registered(&self) {
        let is_registered =
            |state: &RegistrationState| matches!(state, RegistrationState::Registered { .. });
        until("the instance is registered", &self.registration.state(), is_registered).await;
    }
}

async fn registered_keys(server: &Server) -> Vec<client::etcd::KeyValue> {
    server.client().range(&RangeRequest::prefix(b"quartet/services/")).await.unwrap().kvs
}

pub(super) async fn concurrent_clusters_register_exactly_one(server: Server) {
    let mut members = Vec::new();
    for name in ["a", "b", "c", "d"] {
        members.push(Member::start(&server, name, Some(name)).await);
    }
    let mut outcomes = Vec::new();
    for member in &members {
        outcomes.push(member.outcome().await);
    }
    outcomes.retain(|outcome| *outcome != Some(RejectionKind::ConflictingCluster));
    assert_eq!(outcomes, [None]);
    assert_eq!(registered_keys(&server).await.len(), 1);
    let keys = server.client().range(&RangeRequest::prefix(CLUSTER_PREFIX.as_bytes())).await;
    assert_eq!(ClusterKeys::read("shop", &keys.unwrap().kvs).rejections.len(), 3);
}

pub(super) async fn rejected_nodes_leave_incumbent_registration_unchanged(server: Server) {
    let incumbent = Member::start(&server, "a", Some("one")).await;
    assert_eq!(incumbent.outcome().await, None);
    let before = registered_keys(&server).await;

    let duplicate = Member::start(&server, "a", Some("one")).await;
    assert_eq!(duplicate.outcome().await, Some(RejectionKind::DuplicateName));
    duplicate.group.shut_down().await;

    // This node learns its cluster only after it has registered.
    let late = Member::start(&server, "b", None).await;
    assert_eq!(late.outcome().await, None);
    late.cluster_id.send_replace(Some("two".to_owned()));
    until("the registration is rejected", &late.registration.rejection(), Option::is_some).await;
    assert_eq!(registered_keys(&server).await, before);

    late.cluster_id.send_replace(Some("one".to_owned()));
    late.registered().await;
    let keys = server.client().range(&RangeRequest::prefix(CLUSTER_PREFIX.as_bytes())).await;
    assert_eq!(ClusterKeys::read("shop", &keys.unwrap().kvs).rejections, []);
}
