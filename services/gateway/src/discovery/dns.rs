//! Names that stand for several endpoints, as those of headless services in Kubernetes do.
//!
//! They are looked up every five seconds: the resolver of the system does not say how long an answer
//! counts. When it does not answer, or not in time, the addresses that are known stay.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;

use crate::upstream::address::Authority;

const LOOK_EVERY: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses of each name, as `host:port`.
pub(crate) type Addresses = BTreeMap<Authority, Vec<Authority>>;

/// The two ends of [`follow`].
pub(crate) struct Names {
    wanted: watch::Sender<BTreeSet<Authority>>,
    pub(crate) found: watch::Receiver<Arc<Addresses>>,
}

impl Names {
    /// With the work that keeps the addresses up to date.
    pub(crate) fn new() -> (Self, impl Future<Output = ()> + Send) {
        let (wanted, names) = watch::channel(BTreeSet::new());
        let (publish, found) = watch::channel(Arc::default());
        (Self { wanted, found }, follow(names, publish))
    }

    /// These are looked up from now on, and no others.
    pub(crate) fn want(&self, names: BTreeSet<Authority>) {
        self.wanted.send_if_modified(|wanted| {
            let changed = *wanted != names;
            *wanted = names;
            changed
        });
    }
}

async fn follow(
    mut names: watch::Receiver<BTreeSet<Authority>>,
    publish: watch::Sender<Arc<Addresses>>,
) {
    let mut missing = BTreeSet::new();
    loop {
        let wanted = names.borrow_and_update().clone();
        let known = publish.borrow().clone();
        let look = wanted.into_iter().map(async |name| (look_up(&name).await, name));
        let answers = join_all(look).await;
        tell(&mut missing, &answers);
        let addresses = |(answer, name): (Answer, Authority)| {
            let addresses = answer.ok().or_else(|| known.get(&name).cloned()).unwrap_or_default();
            (name, addresses)
        };
        let found: Addresses = answers.into_iter().map(addresses).collect();
        if *known != found {
            publish.send_replace(Arc::new(found));
        }
        // Its other end is gone when the gateway stops.
        if let Ok(Err(_)) = tokio::time::timeout(LOOK_EVERY, names.changed()).await {
            return;
        }
    }
}

/// The addresses of a name, or why nobody knows them right now.
type Answer = Result<Vec<Authority>, io::Error>;

async fn look_up(name: &str) -> Answer {
    let looked_up = tokio::time::timeout(TIMEOUT, tokio::net::lookup_host(name)).await;
    let addresses = looked_up.map_err(|_| io::ErrorKind::TimedOut)??;
    let addresses: BTreeSet<_> = addresses.map(|address| address.to_string()).collect();
    Ok(addresses.into_iter().collect())
}

/// Says once of each name that it is `missing`, and once that it is there again. How many that were.
fn tell(missing: &mut BTreeSet<Authority>, answers: &[(Answer, Authority)]) -> usize {
    missing.retain(|name| answers.iter().any(|(_, wanted)| wanted == name));
    let mut said = 0;
    for (answer, name) in answers {
        match answer {
            Err(error) if missing.insert(name.clone()) => {
                tracing::warn!(name, %error, "DNS lookup failed; keeping the last known addresses");
            }
            Ok(_) if missing.remove(name) => tracing::info!(name, "DNS lookup succeeded again"),
            _ => continue,
        }
        said += 1;
    }
    said
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_stays_away_is_missed_once() {
        let away = || vec![(Err(io::ErrorKind::NotFound.into()), "a:1".to_owned())];
        let here = || vec![(Ok(Vec::new()), "a:1".to_owned())];
        let missing = &mut BTreeSet::new();
        let said = [away(), away(), here(), here(), away(), Vec::new(), away()];
        assert_eq!(said.map(|answers| tell(missing, &answers)), [1, 0, 1, 0, 1, 0, 1]);
    }
}
