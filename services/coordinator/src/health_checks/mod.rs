//! HTTP health checks of registered instances.
//!
//! The leader runs the checks. One task schedules them, and each probe runs in a task of its own.
//! A result is written into the instance's key only when it changes the stored health.

mod probe;
mod schedule;

use std::time::Duration;

use api::coordinator::InstanceStatus;
use bytes::Bytes;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::coordinator::Coordinator;
use crate::error::CommandError;
use crate::registry;
use crate::store::{BatchLimit, HistoryCompacted, Position, Record, Revision, Store, WatchFilter};
use probe::{HttpClient, ProbeError};
use schedule::{Probe, Schedule};

/// The check interval for a registration that sets none.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval at which the leader polls the store for changed registrations.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a probe, unless its interval is shorter.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the URL to probe. `http` is a path on the instance or a complete URL.
pub(crate) fn url(address: &str, port: u16, http: &str) -> Result<http::Uri, String> {
    let text = if http.starts_with('/') {
        let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
        format!("http://{host}:{port}{http}")
    } else {
        http.to_owned()
    };
    let invalid = || format!("`{http}` must be a path such as /health, or an http:// URL");
    let uri: http::Uri = text.parse().map_err(|_| invalid())?;
    let is_http =
        uri.scheme_str() == Some("http") && uri.host().is_some_and(|host| !host.is_empty());
    if is_http { Ok(uri) } else { Err(invalid()) }
}

/// An instance with an HTTP check, as it is stored.
#[derive(Clone, Debug)]
struct Target {
    key: Bytes,
    url: http::Uri,
    interval: Duration,
    status: InstanceStatus,
    reason: Option<String>,
    created: Revision,
    revision: Revision,
}

pub(crate) async fn run(coordinator: Coordinator, max_slots: usize, stop: CancellationToken) {
    let client = probe::client();
    let mut checks = Checks { coordinator, schedule: Schedule::new(max_slots), next: None };
    let mut running = JoinSet::new();
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        while let Some(probe) = checks.schedule.start(Instant::now()) {
            running.spawn(check(checks.coordinator.clone(), client.clone(), probe));
        }
        tokio::select! {
            () = stop.cancelled() => return,
            _ = poll.tick() => checks.refresh().await,
            Some(finished) = running.join_next() => if let Ok(probe) = finished {
                checks.schedule.finish(&probe, Instant::now());
            },
            () = sleep_until(checks.schedule.next_start()) => {}
        }
    }
}

/// The checks of all instances. They poll the store, because a subscription would make the store
/// copy what each write changes.
struct Checks {
    coordinator: Coordinator,
    schedule: Schedule,
    /// The first revision that was not read; `None` while another node leads.
    next: Option<Revision>,
}

impl Checks {
    async fn refresh(&mut self) {
        if !self.coordinator.leads() {
            self.schedule.set_targets(std::iter::empty(), Instant::now());
            self.next = None;
            return;
        }
        let store = self.coordinator.recent().await;
        if self.next.is_none_or(|next| has_changed(&store, next)) {
            let range = registry::keys_of(None);
            let targets = store.mvcc.scan(&range, None).filter_map(|record| target(record));
            self.schedule.set_targets(targets, Instant::now());
        }
        self.next = Some(store.revision().next());
    }
}

/// Returns true if any instance may have changed at or after `from`.
fn has_changed(store: &Store, from: Revision) -> bool {
    let range = registry::keys_of(None);
    let filter = WatchFilter { range, puts: true, deletes: true, previous: false };
    let limit = BatchLimit { bytes: 1, split_bytes: 1 };
    let mut next = from;
    while next <= store.revision() {
        match store.mvcc.events_at(Position::start_of(next), &filter, limit) {
            Ok((batch, _)) if batch.events.is_empty() => next = batch.next,
            Ok(_) | Err(HistoryCompacted { .. }) => return true,
        }
    }
    false
}

async fn sleep_until(next: Option<Instant>) {
    match next {
        Some(next) => tokio::time::sleep_until(next).await,
        None => std::future::pending().await,
    }
}

fn target(record: &Record) -> Option<Target> {
    let instance = registry::instance(record)?;
    let check = instance.check.as_ref()?;
    let url = url(&instance.address, instance.port, check.http.as_deref()?).ok()?;
    let interval = check.interval_seconds.map_or(DEFAULT_INTERVAL, Duration::from_secs);
    Some(Target {
        key: record.key.to_bytes(),
        url,
        // A client that writes the key directly can store any interval.
        interval: interval.clamp(MIN_INTERVAL, MAX_INTERVAL),
        status: instance.status,
        reason: instance.reason,
        created: record.create_revision,
        revision: record.mod_revision,
    })
}

/// Runs one probe and stores its result if that changes the health of the instance.
async fn check(coordinator: Coordinator, client: HttpClient, mut probe: Probe) -> Probe {
    let timeout = PROBE_TIMEOUT.min(probe.target.interval);
    probe.history.record(probe::probe(&client, probe.target.url.clone(), timeout).await);
    if probe.history.update_for(&probe.target).is_some()
        && let Err(error) = write(&coordinator, &probe).await
    {
        // The next probe tries again.
        tracing::warn!(%error, "cannot store the result of a health check");
    }
    probe
}

/// Changes the health in the instance's value and nothing else in it. The instance may have
/// registered again during the probe; the result applies if the check is still the same.
async fn write(
    coordinator: &Coordinator,
    probe: &Probe,
) -> Result<(), CommandError<crate::store::TxnError>> {
    let key = probe.target.key.clone();
    let Some(record) = coordinator.snapshot().await?.mvcc.get(&key).cloned() else { return Ok(()) };
    let current = target(&record).filter(|current| current.url == probe.target.url);
    let result = current.and_then(|current| probe.history.update_for(&current));
    if let Some(value) = result.and_then(|result| with_health(&record.value, result)) {
        registry::put_if(coordinator, key, record.mod_revision, value, None).await?;
    }
    Ok(())
}

/// Returns `value` with the new health, or `None` if it is not a JSON object: a client that wrote
/// it directly may have used an array.
fn with_health(value: &[u8], result: Result<(), ProbeError>) -> Option<Bytes> {
    let mut value = chassis::extract::decode_json::<serde_json::Value>(value).ok()?;
    let fields = value.as_object_mut()?;
    let status = if result.is_ok() { InstanceStatus::Passing } else { InstanceStatus::Failing };
    fields.insert("status".to_owned(), json!(status));
    match result {
        Ok(()) => fields.remove("reason"),
        Err(error) => fields.insert("reason".to_owned(), json!(error.to_string())),
    };
    Some(value.to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Command, LeaseId, Op, Put, Stamp, Txn};

    fn put(store: &mut Store, key: &'static str, value: &'static str) {
        let put = Put {
            key: key.into(),
            value: Some(value.into()),
            lease: Some(LeaseId::NONE),
            previous: false,
        };
        let stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };
        store.apply(stamp, Command::Txn(Txn::always(Op::Put(put))));
    }

    #[test]
    fn has_changed_detects_only_instance_changes() {
        let mut store = Store::default();
        assert!(!has_changed(&store, Revision(1)));
        (0..5000).for_each(|_| put(&mut store, "other", ""));
        assert!(!has_changed(&store, Revision(1)));
        let from = store.revision().next();
        put(&mut store, "quartet/services/a/b", "");
        put(&mut store, "other", "");
        assert!(has_changed(&store, from));
        assert!(!has_changed(&store, store.revision()));
    }

    #[test]
    fn directly_written_interval_is_clamped() {
        for (written, bounded) in [("0", 1), ("7", 7), ("18446744073709551615", 3600)] {
            let check = format!(r#"{{"http":"/h","interval_seconds":{written}}}"#);
            let value = format!(r#"{{"address":"h","port":1,"check":{check}}}"#);
            let mut store = Store::default();
            put(&mut store, "quartet/services/a/b", value.leak());
            let record = store.mvcc.get(b"quartet/services/a/b").unwrap();
            let target = target(record).unwrap();
            assert_eq!(target.interval, Duration::from_secs(bounded));
        }
    }

    #[test]
    fn check_url_is_path_on_instance_or_http_url() {
        let of = |address, http| url(address, 80, http).map(|uri| uri.to_string());
        assert_eq!(of("10.0.0.1", "/health").unwrap(), "http://10.0.0.1:80/health");
        assert_eq!(of("::1", "/").unwrap(), "http://[::1]:80/");
        assert_eq!(of("x", "http://other:81/h").unwrap(), "http://other:81/h");
        for bad in ["", "health", "https://x/", "ftp://x/", "http://", "http:// x"] {
            assert!(of("10.0.0.1", bad).is_err(), "{bad}");
        }
    }
}
