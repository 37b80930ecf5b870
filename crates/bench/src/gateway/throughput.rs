//! Many requests: how many a second, how long each takes, and what they cost the proxy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;

use super::super::cpu;
use super::super::load::{self, Load, Requests, Target, Window};
use super::super::report::{self, Row, Sample};
use super::super::systems::{Cluster, System, nginx};
use super::args::{GatewayArgs, Part};
use super::http2;
use super::{ALL_POLICIES, DEFAULTS, LARGE_BYTES, LARGE_PATH, SMALL_BYTES, Source};
use cli::output::note;

/// Connections open, caches fill.
pub(super) const WARM_UP: Duration = Duration::from_millis(500);
/// That ask for large answers.
const LARGE_CONNECTIONS: u16 = 16;

pub(super) const SMALL: &str = "256 bytes";
pub(super) const HTTP2: &str = "256 bytes, HTTP/2";
pub(super) const LARGE: &str = "1 MiB";
/// How a route of ours is served.
pub(super) const PLAIN: &str = "defaults";
pub(super) const ALL: &str = "all policies";

/// What is measured side by side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Case {
    size: &'static str,
    connections: u16,
}

type Samples = BTreeMap<(Case, System, &'static str), Vec<Sample>>;

pub(super) async fn measure(
    args: &GatewayArgs,
    source: &mut Source,
    backend: &Target,
) -> anyhow::Result<Vec<Row>> {
    let mut samples = Samples::new();
    for run in 1..=args.extent.runs() {
        for system in source.systems(run) {
            note!("run {run} of {}: {}", args.extent.runs(), system.name());
            measure_one(args, source, (system, DEFAULTS, backend), &mut samples).await?;
            if system == System::Quartet && args.extent.wants(Part::Small) {
                measure_one(args, source, (system, ALL_POLICIES, backend), &mut samples).await?;
            }
        }
    }
    let row = |((case, system, api), runs): ((Case, System, _), _)| {
        Row::new(case.size, case.connections, (system, api), runs)
    };
    let mut rows: Vec<Row> = samples.into_iter().map(row).collect();
    report::compare(&mut rows);
    Ok(rows)
}

/// One process, and every case that is for it.
async fn measure_one(
    args: &GatewayArgs,
    source: &mut Source,
    (system, policy, backend): (System, &str, &Target),
    samples: &mut Samples,
) -> anyhow::Result<()> {
    let cluster = source.start(system, backend, policy).await?;
    let api = match system {
        System::Quartet if policy == DEFAULTS => PLAIN,
        System::Quartet => ALL,
        _ => "proxy",
    };
    for case in cases(args) {
        // With more connections the adaptive limit refuses requests: that is its work, and says nothing of
        // what the policies cost.
        if api == ALL && (case.size != SMALL || args.connections.first() != Some(&case.connections))
        {
            continue;
        }
        let sample = match case.size {
            HTTP2 => {
                let log = source.launcher.directory.join("run").join("h2load.log");
                http2::sample(&args.h2load, (&cluster, log), args.extent.window()).await?
            }
            _ => sample(args, &cluster, case).await?,
        };
        samples.entry((case, system, api)).or_default().push(sample);
    }
    cluster.stop().await
}

fn cases(args: &GatewayArgs) -> Vec<Case> {
    let mut cases = Vec::new();
    if args.extent.wants(Part::Small) {
        let case = |&connections| Case { size: SMALL, connections };
        cases.extend(args.connections.iter().map(case));
    }
    if args.extent.wants(Part::Http2) && http2::has(&args.h2load) {
        cases.push(Case { size: HTTP2, connections: http2::CONNECTIONS });
    }
    if args.extent.wants(Part::Large) {
        cases.push(Case { size: LARGE, connections: LARGE_CONNECTIONS });
    }
    cases
}

async fn sample(args: &GatewayArgs, cluster: &Cluster, case: Case) -> anyhow::Result<Sample> {
    let window = Window::after(WARM_UP, args.extent.window());
    let requests = if case.size == LARGE { get(LARGE_PATH, LARGE_BYTES) } else { small() };
    let load = Load {
        targets: vec![cluster.members[0].target.clone()],
        connections: case.connections.into(),
        requests: Arc::new(requests),
        window,
        threads: 1,
        every: Duration::ZERO,
        seed: 1,
    };
    let (tally, spent) = tokio::join!(load::drive(load), cpu::spent(cluster, 0, window));
    Ok(Sample::new(&tally?, window, &spent))
}

/// As short as requests are.
pub(super) fn small() -> Requests {
    get(nginx::PATH, SMALL_BYTES)
}

fn get(path: &str, bytes: usize) -> Requests {
    let request = Request::get(path).body(Bytes::new()).expect("the request is valid");
    Requests::new([request], bytes)
}
