//! Throughput, latency and CPU cost of proxied requests.

use super::args::{GatewayArgs, Part};
use super::http2;
use super::proxies::{ALL_POLICIES, DEFAULT_POLICY, Proxies, large_requests, small_requests};
use crate::load::Load;
use crate::report::{Row, Sample, Samples};
use crate::systems::{System, can_run};

pub(super) const TITLE: &str = "Requests through a proxy on one core (closed loop); server CPU is \
    the proxy's\nThe load generator and the upstream share a second core; OTHER CORES includes the \
    upstream";
const LARGE_CONNECTIONS: u16 = 16;

/// The values of [`Row::operation`].
pub(super) const SMALL: &str = "256 bytes";
const HTTP2: &str = "256 bytes, HTTP/2";
pub(super) const LARGE: &str = "1 MiB";
/// The values of [`Row::api`] for the gateway.
pub(super) const DEFAULTS_API: &str = "defaults";
pub(super) const ALL_POLICIES_API: &str = "all policies";

pub(super) async fn measure(args: &GatewayArgs, proxies: &Proxies<'_>) -> anyhow::Result<Vec<Row>> {
    let mut samples = Samples::new();
    for run in args.common.runs() {
        for system in proxies.launcher.systems(run) {
            args.common.announce(run, system.name());
            measure_proxy(args, proxies, system, DEFAULT_POLICY, &mut samples).await?;
            if system == System::Quartet && args.common.includes(Part::Small) {
                measure_proxy(args, proxies, system, ALL_POLICIES, &mut samples).await?;
            }
        }
    }
    Ok(samples.into_rows(|operation| operation))
}

/// Starts one proxy and runs every case that applies to it.
async fn measure_proxy(
    args: &GatewayArgs,
    proxies: &Proxies<'_>,
    system: System,
    policy: &str,
    samples: &mut Samples<&'static str>,
) -> anyhow::Result<()> {
    let cluster = proxies.start(system, policy).await?;
    let api = match system {
        System::Quartet if policy == DEFAULT_POLICY => DEFAULTS_API,
        System::Quartet => ALL_POLICIES_API,
        _ => "proxy",
    };
    let window = args.common.window();
    for Case { operation, connections } in cases(args) {
        // With more connections, the adaptive limit sheds load, which would hide the policies' cost.
        let is_first_case = operation == SMALL && args.connections.first() == Some(&connections);
        if api == ALL_POLICIES_API && !is_first_case {
            continue;
        }
        let sample = if operation == HTTP2 {
            let log = proxies.launcher.run_dir().join("h2load.log");
            http2::sample(&args.h2load, &cluster, &log, window).await?
        } else {
            let requests = if operation == LARGE { large_requests() } else { small_requests() };
            let load = Load::new(cluster.endpoints(0), connections, requests, window, 1);
            Sample::of_load(load, &cluster, 0, 1).await?
        };
        samples.add(operation, connections, system, api, sample);
    }
    cluster.stop().await
}

struct Case {
    operation: &'static str,
    connections: u16,
}

/// Returns the selected cases.
fn cases(args: &GatewayArgs) -> Vec<Case> {
    let mut cases = Vec::new();
    if args.common.includes(Part::Small) {
        cases.extend(
            args.connections.iter().map(|&connections| Case { operation: SMALL, connections }),
        );
    }
    if args.common.includes(Part::Http2) && can_run(&args.h2load, "--version") {
        cases.push(Case { operation: HTTP2, connections: http2::CONNECTIONS });
    }
    if args.common.includes(Part::Large) {
        cases.push(Case { operation: LARGE, connections: LARGE_CONNECTIONS });
    }
    cases
}
