//! Probes upstream endpoints while a page shows them.
//!
//! The balancer learns of a failure from requests and health checks. An idle endpoint without a
//! health check would therefore look healthy forever.

use std::sync::Arc;

use api::gateway::{EndpointHealth, EndpointView};
use erased::{SortErased as _, join_all};
use maud::Html;
use telemetry::trace::WithContext as _;
use tokio::net::TcpStream;

use super::NODE_TIMEOUT;
use super::context::PageContext;
use super::format::{self, Tone};
use crate::upstream::Upstream;
use crate::upstream::address::{host_and_port, parse_url};

/// Maximum number of probes for one page.
const MAX_PROBES: usize = 256;

/// The state of an endpoint, from the balancer and a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndpointState {
    /// It passes its health check.
    Healthy,
    /// It accepts connections and has no health check.
    Reachable,
    /// It has no health check and was not probed.
    Unchecked,
    /// It failed the probe, but the balancer has not ejected it.
    Unreachable,
    Ejected,
}

impl EndpointState {
    pub(super) const fn is_up(self) -> bool {
        !matches!(self, Self::Unreachable | Self::Ejected)
    }

    pub(super) fn badge(self) -> Html {
        match self {
            Self::Healthy => format::badge(Tone::Good, "healthy"),
            Self::Reachable => format::badge(Tone::Good, "reachable"),
            Self::Unchecked => format::badge(Tone::Neutral, "unchecked"),
            Self::Unreachable => format::badge(Tone::Bad, "unreachable"),
            Self::Ejected => format::badge(Tone::Bad, "ejected"),
        }
    }
}

pub(super) struct ProbedEndpoint {
    pub(super) view: EndpointView,
    pub(super) state: EndpointState,
}

pub(super) struct ProbedUpstream {
    pub(super) service: String,
    /// Sorted by instance name and URL.
    pub(super) endpoints: Vec<ProbedEndpoint>,
}

/// Probes the endpoints of these upstreams concurrently.
pub(super) async fn probe(
    context: &PageContext,
    upstreams: Vec<Arc<Upstream>>,
) -> Vec<ProbedUpstream> {
    let mut endpoint_count = 0;
    let mut pending = Vec::new();
    for upstream in upstreams {
        let view = upstream.view();
        let is_quartet_service = diagnosis::SERVICES.contains(&view.service.as_str());
        let checked: Vec<_> = upstream
            .health_checked_endpoints()
            .iter()
            .map(|(endpoint, _)| endpoint.key.address.to_string())
            .collect();
        let mut probes = Vec::new();
        for view in view.endpoints {
            endpoint_count += 1;
            let may_probe = endpoint_count <= MAX_PROBES;
            let has_check = checked.contains(&view.endpoint);
            probes.push(async move {
                let state = match view.health {
                    EndpointHealth::Ejected => EndpointState::Ejected,
                    _ if may_probe
                        && !responds(context, &view.endpoint, is_quartet_service).await =>
                    {
                        EndpointState::Unreachable
                    }
                    _ if has_check => EndpointState::Healthy,
                    _ if may_probe => EndpointState::Reachable,
                    EndpointHealth::Healthy => EndpointState::Unchecked,
                };
                ProbedEndpoint { view, state }
            });
        }
        let service = view.service;
        pending.push(async move {
            let mut endpoints = join_all(probes).await;
            endpoints
                .sort_erased_by(|a, b| format::natural_order(&label(&a.view), &label(&b.view)));
            ProbedUpstream { service, endpoints }
        });
    }
    join_all(pending).untraced().await
}

fn label(view: &EndpointView) -> String {
    format!("{} {}", view.instance.as_deref().unwrap_or_default(), view.endpoint)
}

/// A user's service gets only a TCP connection, because no request is known to be harmless to it.
async fn responds(context: &PageContext, url: &str, is_quartet_service: bool) -> bool {
    if is_quartet_service {
        return context.dashboard.fetcher.responds(url).await;
    }
    let Ok(address) = parse_url(url) else { return false };
    let (host, port) = host_and_port(&address.authority);
    let connect = TcpStream::connect((host.trim_matches(['[', ']']), port));
    matches!(tokio::time::timeout(NODE_TIMEOUT, connect).await, Ok(Ok(_)))
}
