//! Finds brokers that are members of the cluster, but which the gateway cannot discover.

use api::broker::Cluster;
use erased::join_all;

use crate::text::excerpt;
use crate::{Fetcher, Finding, Readiness, Target};

/// The readiness notice of a node that cannot register.
pub(crate) const CHECK: &str = "unregistered";
pub(crate) const REMEDY: &str = "Check that the coordinator is available, and run `check-config` on that node. \
     A wrong token also causes `too many requests`.";

/// Queries each running broker that is not among `targets` for the cause.
pub(crate) async fn brokers(
    fetcher: &Fetcher,
    cluster: Option<&Cluster>,
    targets: &[Target],
) -> Vec<Finding> {
    let Some(cluster) = cluster else { return Vec::new() };
    let anonymous = &fetcher.with_authorization(None);
    let mut requests = Vec::new();
    for broker in &cluster.brokers {
        let url = &broker.client_url;
        if broker.up && targets.iter().all(|target| target.url != *url) {
            requests.push(async move {
                let readiness = Readiness::fetch(anonymous, url).await.ok()?;
                let check = readiness.checks.into_iter().find(|check| check.name == CHECK)?;
                let problem = format!("broker {}: {}", broker.name, excerpt(&check.reason?));
                Some(Finding::warning(problem, REMEDY))
            });
        }
    }
    join_all(requests).await.into_iter().flatten().collect()
}
