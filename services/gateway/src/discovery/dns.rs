//! DNS discovery: resolves a name to a set of endpoints, as for a headless Kubernetes service.
//!
//! Names are resolved every 5 seconds, because the system resolver does not expose TTLs. If a
//! lookup fails, the last known addresses stay in use. A lookup has no timeout, so that the resolver
//! can reach its next name server, and it delays no other name.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use crate::upstream::address::{Addresses, Authority};

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// A handle to the resolver task.
pub(crate) struct DnsResolver {
    requested: watch::Sender<BTreeSet<Authority>>,
    pub(crate) found: watch::Receiver<Arc<Addresses>>,
}

impl DnsResolver {
    /// Returns the handle and the task, which the caller must run.
    pub(crate) fn new() -> (Self, impl Future<Output = ()> + Send) {
        let (requested, names) = watch::channel(BTreeSet::new());
        let (publish, found) = watch::channel(Arc::default());
        (Self { requested, found }, follow(names, publish))
    }

    /// Replaces the set of names to resolve.
    pub(crate) fn set_names(&self, names: BTreeSet<Authority>) {
        self.requested.send_if_modified(|requested| {
            let changed = *requested != names;
            *requested = names;
            changed
        });
    }
}

async fn follow(
    mut names: watch::Receiver<BTreeSet<Authority>>,
    publish: watch::Sender<Arc<Addresses>>,
) {
    let mut followed = BTreeSet::new();
    let mut failing = BTreeSet::new();
    let mut lookups = FuturesUnordered::new();
    loop {
        let (name, result) = tokio::select! {
            Some(finished) = lookups.next() => finished,
            changed = names.changed() => {
                // The sender is dropped when the gateway stops.
                let Ok(()) = changed else { return };
                let requested = names.borrow_and_update().clone();
                let added = requested.into_iter().filter(|name| followed.insert(name.clone()));
                lookups.extend(added.map(|name| resolve(name, Duration::ZERO)));
                continue;
            }
        };
        if !names.borrow().contains(&name) {
            followed.remove(&name);
            failing.remove(&name);
            publish.send_modify(|found| drop(Arc::make_mut(found).remove(&name)));
            continue;
        }
        log_transition(&mut failing, &name, &result);
        if let Ok(addresses) = result
            && publish.borrow().get(&name) != Some(&addresses)
        {
            publish.send_modify(|found| drop(Arc::make_mut(found).insert(name.clone(), addresses)));
        }
        lookups.push(resolve(name, REFRESH_INTERVAL));
    }
}

type LookupResult = Result<Vec<Authority>, io::Error>;

async fn resolve(name: Authority, delay: Duration) -> (Authority, LookupResult) {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    let found = tokio::net::lookup_host(name.clone()).await;
    let sorted =
        found.map(|found| found.map(|address| address.to_string()).collect::<BTreeSet<_>>());
    (name, sorted.map(Vec::from_iter))
}

/// Logs a name once when it starts failing and once when it recovers. Returns true if it has logged.
fn log_transition(failing: &mut BTreeSet<Authority>, name: &str, result: &LookupResult) -> bool {
    match result {
        Err(error) if failing.insert(name.to_owned()) => {
            tracing::warn!(name, %error, "DNS lookup failed; keeping the last known addresses");
        }
        Ok(_) if failing.remove(name) => tracing::info!(name, "DNS lookup succeeded again"),
        _ => return false,
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_name_is_logged_once() {
        let failure = || Err(io::ErrorKind::NotFound.into());
        let success = || Ok(Vec::new());
        let failing = &mut BTreeSet::new();
        let results = [failure(), failure(), success(), success(), failure()];
        let logged = results.map(|result| log_transition(failing, "a:1", &result));
        assert_eq!(logged, [true, false, true, false, true]);
    }
}
