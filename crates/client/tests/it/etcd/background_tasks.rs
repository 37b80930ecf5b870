//! Background tasks of the etcd client: mirrors, registration and discovery.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::coordinator::InstanceValue;
use client::etcd::{
    DeleteRequest, Discovery, Mirror, Registration, RegistrationConfig, RegistrationState, Services,
};
use testkit::{VirtualTime, eventually};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{Server, put};

/// The task tracker and shutdown token that a service would pass to its background tasks.
pub(super) struct TaskGroup {
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
}

impl TaskGroup {
    pub(super) fn new() -> Self {
        Self { tasks: TaskTracker::new(), stop: CancellationToken::new() }
    }

    pub(super) async fn shut_down(self) {
        self.stop.cancel();
        self.tasks.close();
        with_timeout("all tasks end", self.tasks.wait()).await;
    }
}

async fn with_timeout<T>(description: &str, future: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(testkit::TIMEOUT, future).await;
    done.unwrap_or_else(|_| panic!("timed out waiting for: {description}"))
}

pub(super) async fn until<T>(
    description: &str,
    source: &watch::Receiver<T>,
    condition: impl FnMut(&T) -> bool,
) {
    let mut source = source.clone();
    with_timeout(description, source.wait_for(condition)).await.expect("the sender is alive");
}

pub(super) fn config(instance: &str, port: u16) -> RegistrationConfig {
    let value = InstanceValue {
        address: "127.0.0.1".into(),
        port,
        tags: vec![],
        meta: BTreeMap::new(),
        check: None,
        status: None,
    };
    RegistrationConfig {
        // It leaves 4 seconds for a renewal, so that the lease outlasts a stall.
        ttl: Duration::from_secs(6),
        ..RegistrationConfig::new("shop", instance, value)
    }
}

pub(super) async fn withdrawn_instance_stays_registered_only_as_last_one(server: Server) {
    let etcd = server.client();
    let own = TaskGroup::new();
    let other = TaskGroup::new();
    let start = |config, group: &TaskGroup| {
        Registration::start(etcd.clone(), config, &group.tasks, group.stop.clone())
    };
    let registration = start(config("a", 1), &own);
    let _other = start(config("b", 2), &other);
    let key = config("a", 1).key();
    let exists = async || etcd.get(key.as_bytes()).await.unwrap().is_some();
    for is_withdrawn in [false, true, false, true] {
        registration.set_withdrawn(is_withdrawn);
        eventually("the key follows", async || exists().await != is_withdrawn).await;
    }
    other.shut_down().await;
    eventually("the last instance registers", exists).await;
    own.shut_down().await;
}

pub(super) async fn mirror_survives_server_restart(mut server: Server) {
    let group = TaskGroup::new();
    let etcd = server.client();
    for number in 0..3 {
        etcd.put(&put(&format!("m/{number}"), "old")).await.unwrap();
    }
    let mirror = Mirror::start(etcd.clone(), "m/", &group.tasks, group.stop.clone());
    with_timeout("the mirror is ready", mirror.ready()).await;
    assert_eq!(mirror.snapshot().entries.len(), 3);
    etcd.put(&put("m/3", "new")).await.unwrap();
    let snapshots = mirror.watch();
    until("the new key arrives", &snapshots, |snapshot| snapshot.entries.contains_key(&b"m/3"[..]))
        .await;

    server.process.kill().await;
    until("the disconnect is detected", &snapshots, |snapshot| !snapshot.connected).await;
    assert_eq!(mirror.snapshot().entries.len(), 4, "the last known state stays");
    server.process.restart().await;
    server.client().delete(&DeleteRequest::key("m/0")).await.unwrap();
    until("the mirror resumes", &snapshots, |snapshot| {
        snapshot.connected && !snapshot.entries.contains_key(&b"m/0"[..])
    })
    .await;
    assert_eq!(mirror.snapshot().entries.len(), 3);
    group.shut_down().await;
}

pub(super) async fn discovery_follows_registrations(mut server: Server) {
    let watcher = TaskGroup::new();
    let one = TaskGroup::new();
    let two = TaskGroup::new();
    let discovery = Discovery::start(server.client(), &watcher.tasks, watcher.stop.clone());
    let endpoints = discovery.endpoints("shop");
    let ports = |ports: &[u16]| {
        let ports = ports.to_vec();
        move |urls: &Arc<Vec<client::Url>>| {
            urls.iter().map(|url| url.port().unwrap()).collect::<Vec<_>>() == ports
        }
    };
    let start = |group: &TaskGroup, name: &str, port| {
        let config = config(name, port);
        Registration::start(server.client(), config, &group.tasks, group.stop.clone())
    };
    let first = start(&one, "a", 1001);
    start(&two, "b", 1002);
    until("both instances are discovered", &endpoints, ports(&[1001, 1002])).await;
    with_timeout("the registration is reported", first.registered()).await;

    server.process.kill().await;
    let connected = |services: &Arc<Services>| services.connected;
    until("the disconnect is detected", &discovery.watch(), |services| !connected(services)).await;
    assert_eq!(discovery.services().urls("shop").len(), 2, "the last good set stays");
    server.process.restart().await;
    until("discovery reconnects", &discovery.watch(), connected).await;
    until("both instances remain", &endpoints, ports(&[1001, 1002])).await;

    one.shut_down().await;
    until("one instance remains", &endpoints, ports(&[1002])).await;
    assert_eq!(*first.state().borrow(), RegistrationState::Ended);
    two.shut_down().await;
    until("no instance remains", &endpoints, ports(&[])).await;
    watcher.shut_down().await;
}

pub(super) async fn lost_registration_is_restored(server: Server) {
    let group = TaskGroup::new();
    let etcd = server.client();
    let config = config("a", 1001);
    let key = config.key();
    let registration = Registration::start(etcd.clone(), config, &group.tasks, group.stop.clone());
    let stored = async || etcd.get(key.as_bytes()).await.unwrap();
    let before = eventually("the instance is registered", stored).await;
    // Revoke the lease externally.
    etcd.revoke(before.lease).await.unwrap();
    let state = registration.state();
    until(
        "a new lease is granted",
        &state,
        |state| matches!(state, RegistrationState::Registered { lease } if *lease != before.lease),
    )
    .await;
    // Delete the key externally. The registration must restore it although its lease is alive.
    etcd.delete(&DeleteRequest::key(key.as_bytes())).await.unwrap();
    eventually("the key is restored", stored).await;
    VirtualTime::frozen(group.shut_down()).await;
    assert_eq!(etcd.get(key.as_bytes()).await.unwrap(), None, "deregistered at the end");
}
