//! Service discovery: turns the registrations in the coordinator into live endpoint lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::coordinator::{InstanceStatus, InstanceValue, SERVICE_PREFIX};
use api::gateway::SCHEME;
use bytes::Bytes;
use runtime::Spawn as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use url::{Host, Url};

use super::changes::{ChangeRecorder, ChangedKeys};
use super::{Etcd, KeyValue, Mirror, Snapshot};

/// One registered instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    pub value: InstanceValue,
    /// Base URL: `http://address:port`, or `https://…` if the `scheme` metadata is `https`.
    pub url: Url,
    /// Revision at which the registration last changed.
    pub revision: i64,
}

/// All registered instances, by service name and instance name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Services {
    /// True while the watch is connected. Otherwise this is the last known state.
    pub connected: bool,
    /// Revision of the state, or 0 before the coordinator's first response.
    pub revision: i64,
    pub services: BTreeMap<String, BTreeMap<String, Instance>>,
}

/// A live list of base URLs, for [`crate::http::Client::following`].
pub type Endpoints = watch::Receiver<Arc<Vec<Url>>>;

impl Services {
    /// Iterates over the instances of a service.
    pub fn instances(&self, service: &str) -> impl Iterator<Item = (&String, &Instance)> {
        self.services.get(service).into_iter().flatten()
    }

    /// Returns the URLs of the instances of a service, except those whose health check is failing.
    #[must_use]
    pub fn urls(&self, service: &str) -> Vec<Url> {
        self.instances(service)
            .filter(|(_, instance)| instance.value.status != Some(InstanceStatus::Failing))
            .map(|(_, instance)| instance.url.clone())
            .collect()
    }

    fn from_snapshot(snapshot: &Snapshot) -> Self {
        let mut services: BTreeMap<String, BTreeMap<String, Instance>> = BTreeMap::new();
        for kv in snapshot.entries.values() {
            match parse(kv) {
                Some((service, name, instance)) => {
                    services.entry(service).or_default().insert(name, instance);
                }
                None => {
                    tracing::debug!(key = ?kv.key, "ignoring a key that is not a valid service registration")
                }
            }
        }
        Self { connected: snapshot.connected, revision: snapshot.revision, services }
    }

    /// Decodes the changed `keys` of `snapshot`, and records the services that they belong to.
    fn update(
        &mut self,
        snapshot: &Snapshot,
        keys: &BTreeSet<Bytes>,
        changes: &ChangeRecorder<String>,
    ) {
        self.connected = snapshot.connected;
        self.revision = snapshot.revision;
        for key in keys {
            let Some((service, name)) = split_key(key) else { continue };
            changes.record(&service.to_owned());
            if let Some((service, name, instance)) = snapshot.entries.get(key).and_then(parse) {
                self.services.entry(service).or_default().insert(name, instance);
            } else if let Some(instances) = self.services.get_mut(service) {
                instances.remove(name);
                if instances.is_empty() {
                    self.services.remove(service);
                }
            }
        }
    }
}

/// Returns the reason why an instance's HTTP health check is failing. `registrations` is a snapshot
/// of the service prefix.
#[must_use]
pub fn failure_reason(registrations: &Snapshot, service: &str, instance: &str) -> Option<String> {
    let key = format!("{SERVICE_PREFIX}{service}/{instance}");
    let json = &registrations.entries.get(key.as_bytes())?.value;
    serde_json::from_slice::<InstanceValue>(json).ok()?.failure_reason(json)
}

/// Splits the key of a registration into the service name and the instance name.
fn split_key(key: &[u8]) -> Option<(&str, &str)> {
    let path = std::str::from_utf8(key).ok()?.strip_prefix(SERVICE_PREFIX)?;
    path.split_once('/').filter(|(_, name)| !name.contains('/'))
}

fn parse(kv: &KeyValue) -> Option<(String, String, Instance)> {
    let (service, name) = split_key(&kv.key)?;
    let value: InstanceValue = serde_json::from_slice(&kv.value).ok()?;
    // In a URL, an IPv6 address is enclosed in brackets.
    let bare = value.address.trim_matches(['[', ']']);
    let host = match bare.parse() {
        Ok(address) => Host::Ipv6(address),
        Err(_) => Host::parse(&value.address).ok()?,
    };
    let is_secure = value.meta.get(SCHEME).is_some_and(|scheme| scheme == "https");
    let scheme = if is_secure { "https" } else { "http" };
    let url = Url::parse(&format!("{scheme}://{host}:{}", value.port)).ok()?;
    let instance = Instance { value, url, revision: kv.mod_revision };
    (!service.is_empty() && !name.is_empty())
        .then(|| (service.to_owned(), name.to_owned(), instance))
}

/// Watches the registrations of all services, or of one.
#[derive(Clone, Debug)]
pub struct Discovery {
    services: watch::Receiver<Arc<Services>>,
    changes: ChangeRecorder<String>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Discovery {
    /// Watches all services. The background tasks run on `tasks` until `stop` is cancelled.
    #[must_use]
    pub fn start(etcd: Etcd, tasks: &TaskTracker, stop: CancellationToken) -> Self {
        Self::prefix(etcd, SERVICE_PREFIX.to_owned(), tasks, stop)
    }

    /// Like [`Discovery::start`], for one service.
    #[must_use]
    pub fn of_service(
        etcd: Etcd,
        service: &str,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        Self::prefix(etcd, format!("{SERVICE_PREFIX}{service}/"), tasks, stop)
    }

    fn prefix(etcd: Etcd, prefix: String, tasks: &TaskTracker, stop: CancellationToken) -> Self {
        Self::of(&Mirror::start(etcd, prefix, tasks, stop.clone()), tasks, stop)
    }

    /// Derives the registrations from an existing mirror.
    #[must_use]
    pub fn of(mirror: &Mirror, tasks: &TaskTracker, stop: CancellationToken) -> Self {
        let changes = ChangeRecorder::default();
        let mut decoder = Decoder {
            snapshots: mirror.watch(),
            changed_keys: mirror.changed_keys(),
            services: watch::Sender::default(),
            changes: changes.clone(),
        };
        decoder.decode_changes();
        let services = decoder.services.subscribe();
        tasks.spawn_until("discovery_decoder", stop.clone(), decoder.run());
        Self { services, changes, tasks: tasks.clone(), stop }
    }

    /// Subscribes to the names of the services whose instances change. Take them after each
    /// notification of [`watch`](Self::watch).
    #[must_use]
    pub fn changed_services(&self) -> ChangedKeys<String> {
        self.changes.subscribe()
    }

    /// Subscribes to the current state and its updates.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<Services>> {
        self.services.clone()
    }

    /// Returns the current state.
    #[must_use]
    pub fn services(&self) -> Arc<Services> {
        self.services.borrow().clone()
    }

    /// Returns the live endpoint list of one service.
    #[must_use]
    pub fn endpoints(&self, service: &str) -> Endpoints {
        let service = service.to_owned();
        let urls = move |services: &Services| services.urls(&service);
        derive(self.services.clone(), &self.tasks, self.stop.clone(), urls)
    }

    /// Waits for the coordinator's first response, without a timeout.
    pub async fn ready(&self) {
        let _ = self.services.clone().wait_for(|services| services.revision > 0).await;
    }
}

/// The task that keeps [`Services`] current, by decoding the keys that change in a mirror.
struct Decoder {
    snapshots: watch::Receiver<Arc<Snapshot>>,
    changed_keys: ChangedKeys<Bytes>,
    services: watch::Sender<Arc<Services>>,
    changes: ChangeRecorder<String>,
}

impl Decoder {
    async fn run(mut self) {
        while self.snapshots.changed().await.is_ok() {
            self.decode_changes();
        }
    }

    fn decode_changes(&mut self) {
        // The mirror records its changes under this lock, so the keys match the snapshot.
        let borrowed = self.snapshots.borrow_and_update();
        let keys = self.changed_keys.take();
        let snapshot = Arc::clone(&borrowed);
        drop(borrowed);
        if let Some(keys) = keys {
            self.services.send_modify(|services| {
                Arc::make_mut(services).update(&snapshot, &keys, &self.changes);
            });
            return;
        }
        let decoded = Services::from_snapshot(&snapshot);
        self.services.send_if_modified(|services| {
            let is_modified = **services != decoded;
            if is_modified {
                self.changes.record_all();
                *services = Arc::new(decoded);
            }
            is_modified
        });
    }
}

/// Spawns a task that maps `source` through `compute`, and notifies receivers only if the result
/// changes.
fn derive<A, B>(
    mut source: watch::Receiver<Arc<A>>,
    tasks: &TaskTracker,
    stop: CancellationToken,
    compute: impl Fn(&A) -> B + Send + 'static,
) -> watch::Receiver<Arc<B>>
where
    A: Send + Sync + 'static,
    B: PartialEq + Send + Sync + 'static,
{
    let first = compute(&source.borrow_and_update());
    let (sender, derived) = watch::channel(Arc::new(first));
    let follow = async move {
        while source.changed().await.is_ok() {
            let next = Arc::new(compute(&source.borrow_and_update()));
            sender.send_if_modified(|current| std::mem::replace(current, next) != *current);
        }
    };
    tasks.spawn_until("discovery_view", stop, follow);
    derived
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &str, value: &str) -> KeyValue {
        KeyValue {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            mod_revision: 3,
            ..KeyValue::default()
        }
    }

    fn url(value: &str) -> Option<String> {
        parse(&kv("quartet/services/broker/b1", value)).map(|(.., found)| found.url.to_string())
    }

    #[test]
    fn registration_is_converted_to_url() {
        let plain = r#"{"address":"127.0.0.1","port":7070,"tags":[],"meta":{}}"#;
        assert_eq!(url(plain).as_deref(), Some("http://127.0.0.1:7070/"));
        let named = r#"{"address":"broker.local","port":80,"more":1}"#;
        assert_eq!(url(named).as_deref(), Some("http://broker.local/"));
        let v6 = r#"{"address":"::1","port":7070}"#;
        assert_eq!(url(v6).as_deref(), Some("http://[::1]:7070/"));
        let secure = r#"{"address":"shop.example","port":8443,"meta":{"scheme":"https"}}"#;
        assert_eq!(url(secure).as_deref(), Some("https://shop.example:8443/"));
    }

    #[test]
    fn reason_is_reported_only_while_check_fails() {
        for (status, expected) in [("failing", Some("HTTP status 500")), ("passing", None)] {
            let value = format!(
                r#"{{"address":"a","port":1,"status":"{status}","reason":"HTTP status 500"}}"#
            );
            let kv = kv("quartet/services/web/a", &value);
            let snapshot =
                Snapshot { connected: true, revision: 1, entries: [(kv.key.clone(), kv)].into() };
            assert_eq!(failure_reason(&snapshot, "web", "a").as_deref(), expected);
        }
    }

    #[test]
    fn invalid_registration_is_ignored() {
        let good = r#"{"address":"a","port":1}"#;
        for value in ["", "{}", r#"{"address":"a b","port":1}"#, r#"{"address":"a","port":70000}"#]
        {
            assert_eq!(url(value), None, "{value}");
        }
        for key in ["quartet/services/x", "quartet/services//b", "quartet/services/a/b/c", "other"]
        {
            assert!(parse(&kv(key, good)).is_none(), "{key}");
        }
    }

    #[test]
    fn failing_instance_is_excluded_from_urls() {
        let mut snapshot = Snapshot::default();
        for (name, status) in [("a", "passing"), ("b", "failing"), ("c", "unknown")] {
            let value = format!(r#"{{"address":"{name}","port":1,"status":"{status}"}}"#);
            let kv = kv(&format!("quartet/services/shop/{name}"), &value);
            snapshot.entries.insert(kv.key.clone(), kv);
        }
        let services = Services::from_snapshot(&snapshot);
        let hosts: Vec<_> = services.urls("shop").iter().map(|url| url.to_string()).collect();
        assert_eq!(hosts, ["http://a:1/", "http://c:1/"]);
        assert_eq!(services.instances("shop").count(), 3);
    }
}
