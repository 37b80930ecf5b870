//! Reads the summary of their operations from the nodes of Quartet's services.
//!
//! The gateway sends the request only to an endpoint that is known to be a Quartet node, by its
//! registration or by one of its responses. Any other server, such as an etcd, does not get it.

use std::collections::BTreeMap;
use std::time::Duration;

use chassis::operations::{SUMMARY_MEDIA_TYPE, Summary};
use erased::join_all;
use http::HeaderValue;
use http::header::{ACCEPT, CONTENT_TYPE};
use tokio::time::{Instant, sleep, timeout};

use crate::gateway::Gateway;
use crate::upstream::fetch::fetch;
use crate::upstream::health_check::background_request;
use crate::upstream::{EndpointKey, Upstreams};

/// Interval between checks for nodes whose summary is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Interval between reads from one node. A static endpoint can be upgraded without any other sign.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The timeout of a read, and the pause after a failed one.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The maximum size of a summary. Those of the services have less than 16 KiB.
const MAX_SUMMARY_BYTES: usize = 256 * 1024;

const USER_AGENT: &str = "quartet-gateway operations reader";

/// The result of the reads from one node.
struct NodeState {
    /// `None` before the first successful read, and for a release without summaries.
    summary: Option<Summary>,
    next_read: Instant,
}

/// Keeps the operations of `service` up to date. It never returns.
pub(crate) async fn run(gateway: Gateway, service: &'static str) {
    let mut nodes = BTreeMap::new();
    loop {
        let has_changed = update_nodes(gateway.upstreams(), service, &mut nodes).await;
        if has_changed {
            publish(gateway.upstreams(), service, &nodes);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn publish(upstreams: &Upstreams, service: &str, nodes: &BTreeMap<EndpointKey, NodeState>) {
    let summaries: Vec<_> = nodes.values().filter_map(|node| node.summary.as_ref()).collect();
    // Without any summary the last operations stay, because a later release never removes one.
    if !summaries.is_empty()
        && let Some(operations) = upstreams.operations(service)
    {
        operations.set_summaries(&summaries);
    }
}

/// Reads from the nodes that are new or due, and forgets those that are gone. Returns true if the
/// summaries have changed.
async fn update_nodes(
    upstreams: &Upstreams,
    service: &'static str,
    nodes: &mut BTreeMap<EndpointKey, NodeState>,
) -> bool {
    let keys = upstreams.get(service).map(|upstream| upstream.quartet_nodes()).unwrap_or_default();
    let count_before = nodes.len();
    nodes.retain(|key, _| keys.contains(key));
    let mut has_changed = nodes.len() != count_before;

    let now = Instant::now();
    let mut due = keys;
    due.retain(|key| nodes.get(key).is_none_or(|node| node.next_read <= now));
    let mut reads = Vec::new();
    for key in &due {
        reads.push(Box::pin(read_summary(upstreams, key)));
    }
    let results = join_all(reads).await;

    for (key, result) in due.iter().zip(results) {
        let node = nodes.entry(key.clone()).or_insert(NodeState { summary: None, next_read: now });
        match result {
            Ok(summary) => {
                has_changed |= node.summary != summary;
                node.summary = summary;
                node.next_read = Instant::now() + REFRESH_INTERVAL;
            }
            Err(error) => {
                tracing::debug!(service, endpoint = %key.address, error, "cannot read the operations");
                node.next_read = Instant::now() + RETRY_INTERVAL;
            }
        }
    }
    has_changed
}

/// Returns `None` if the node responds with anything else, as the releases up to 0.2.0 do.
async fn read_summary(upstreams: &Upstreams, key: &EndpointKey) -> Result<Option<Summary>, String> {
    let mut request = background_request("/openapi.json", USER_AGENT)?;
    request.headers_mut().insert(ACCEPT, HeaderValue::from_static(SUMMARY_MEDIA_TYPE));
    // A pool of its own keeps the read from waiting behind the clients' requests.
    let pool = upstreams.new_pool(key);
    let response =
        timeout(RETRY_INTERVAL, fetch(&pool, &key.address, request, MAX_SUMMARY_BYTES)).await;
    pool.clear();
    let response =
        response.map_err(|_elapsed| format!("no response within {RETRY_INTERVAL:?}"))??;
    if response.status().is_server_error() {
        return Err(format!("the node returned {}", response.status()));
    }
    let content_type = response.headers().get(CONTENT_TYPE);
    if content_type.is_none_or(|content_type| content_type != SUMMARY_MEDIA_TYPE) {
        return Ok(None);
    }
    let Some(body) = response.into_body() else {
        return Err(format!("the summary exceeds {MAX_SUMMARY_BYTES} bytes"));
    };
    serde_json::from_slice(&body).map_err(|error| format!("invalid summary: {error}"))
}
