//! Tests the span exporter of each node.

use erased::{boxed, join_all};

use crate::{Check, Fetcher, Nodes, Readiness, Target};

/// The readiness notice of a node whose exports fail. A request for it makes the node test its exporter.
pub(crate) const CHECK: &str = "trace_export";

/// The results of the nodes that export spans. A node without an exporter has none, and neither has a
/// release that cannot test it.
#[derive(Debug, Default)]
pub struct ExportTests {
    gateway: Option<Check>,
    /// The results by the URL of their node.
    nodes: Vec<(String, Check)>,
}

impl ExportTests {
    /// Makes the gateway at `gateway_url` and each target send its collector a request without spans.
    #[boxed]
    pub async fn run(fetcher: &Fetcher, gateway_url: &str, targets: &[Target]) -> Self {
        let (gateway, nodes) =
            tokio::join!(Box::pin(test(fetcher, gateway_url)), Self::of_nodes(fetcher, targets));
        Self { gateway, ..nodes }
    }

    /// Like [`Self::run`], for a service without a gateway.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[boxed]
    pub async fn of_nodes(fetcher: &Fetcher, targets: &[Target]) -> Self {
        let mut tests = Vec::new();
        for Target { url, .. } in targets {
            tests.push(Box::pin(async move { Some((url.clone(), test(fetcher, url).await?)) }));
        }
        Self { gateway: None, nodes: join_all(tests).await.into_iter().flatten().collect() }
    }

    /// Replaces the notices in the readiness reports, which may be older than the tests.
    pub(crate) fn apply(self, gateway: &mut Readiness, nodes: &mut Nodes) {
        if let Some(result) = self.gateway {
            replace_notice(gateway, result);
        }
        for (url, result) in self.nodes {
            if let Some(report) = nodes.reports.iter_mut().find(|report| report.target.url == url) {
                replace_notice(&mut report.readiness, result);
            }
        }
    }
}

async fn test(fetcher: &Fetcher, url: &str) -> Option<Check> {
    let readiness: Readiness = fetcher.json(url, &format!("/readyz/{CHECK}")).await.ok()?;
    readiness.checks.into_iter().find(|check| check.name == CHECK)
}

fn replace_notice(readiness: &mut Readiness, result: Check) {
    readiness.checks.retain(|check| check.name != CHECK);
    readiness.checks.push(result);
}
