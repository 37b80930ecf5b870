//! DNS discovery: resolves a name to a set of endpoints, as for a headless Kubernetes service.
//!
//! Names are resolved every 5 seconds, because the system resolver does not expose TTLs. If a
//! lookup fails or times out, the last known addresses stay in use.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;

use crate::upstream::address::{Addresses, Authority};

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);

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
    let mut failing = BTreeSet::new();
    loop {
        let requested = names.borrow_and_update().clone();
        let previous = publish.borrow().clone();
        let lookups = requested.into_iter().map(async |name| (resolve(&name).await, name));
        let results = join_all(lookups).await;
        log_transitions(&mut failing, &results);
        let addresses = |(result, name): (LookupResult, Authority)| {
            let addresses =
                result.ok().or_else(|| previous.get(&name).cloned()).unwrap_or_default();
            (name, addresses)
        };
        let found: Addresses = results.into_iter().map(addresses).collect();
        if *previous != found {
            publish.send_replace(Arc::new(found));
        }
        // The sender is dropped when the gateway stops.
        if let Ok(Err(_)) = tokio::time::timeout(REFRESH_INTERVAL, names.changed()).await {
            return;
        }
    }
}

type LookupResult = Result<Vec<Authority>, io::Error>;

async fn resolve(name: &str) -> LookupResult {
    let lookup = tokio::time::timeout(TIMEOUT, tokio::net::lookup_host(name)).await;
    let addresses = lookup.map_err(|_| io::ErrorKind::TimedOut)??;
    let addresses: BTreeSet<_> = addresses.map(|address| address.to_string()).collect();
    Ok(addresses.into_iter().collect())
}

/// Logs each name once when it starts failing and once when it recovers. Returns the number of log
/// messages.
fn log_transitions(
    failing: &mut BTreeSet<Authority>,
    results: &[(LookupResult, Authority)],
) -> usize {
    failing.retain(|name| results.iter().any(|(_, requested)| requested == name));
    let mut logged = 0;
    for (result, name) in results {
        match result {
            Err(error) if failing.insert(name.clone()) => {
                tracing::warn!(name, %error, "DNS lookup failed; keeping the last known addresses");
            }
            Ok(_) if failing.remove(name) => tracing::info!(name, "DNS lookup succeeded again"),
            _ => continue,
        }
        logged += 1;
    }
    logged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_name_is_logged_once() {
        let failure = || vec![(Err(io::ErrorKind::NotFound.into()), "a:1".to_owned())];
        let success = || vec![(Ok(Vec::new()), "a:1".to_owned())];
        let failing = &mut BTreeSet::new();
        let logged = [failure(), failure(), success(), success(), failure(), Vec::new(), failure()];
        assert_eq!(logged.map(|results| log_transitions(failing, &results)), [1, 0, 1, 0, 1, 0, 1]);
    }
}
