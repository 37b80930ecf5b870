//! Reads and writes: how many a second, how long each takes, and what they cost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http::Request;

use super::super::cpu;
use super::super::load::{self, Load, Requests, Window};
use super::super::report::{self, Row, Sample};
use super::super::systems::{Cluster, System, nginx};
use super::args::{Part, ReplicaArgs};
use super::{Source, api};
use cli::output::note;

/// Connections open, caches fill.
pub(super) const WARM_UP: Duration = Duration::from_millis(500);
pub(super) const VALUE_BYTES: usize = 256;
/// How many keys reads and writes choose from.
pub(super) const KEYS: usize = 10_000;
/// Keys of one request, where there are several.
pub(super) const BATCH: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    /// All from one node.
    Get,
    Put,
    /// Counted in keys.
    PutAll,
}

impl Operation {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Get => "get, one node",
            Self::Put => "put",
            Self::PutAll => "put, 100 keys a request",
        }
    }

    const fn part(self) -> Part {
        match self {
            Self::Get => Part::Reads,
            Self::Put | Self::PutAll => Part::Writes,
        }
    }
}

/// What one system is asked for, and what that is called there.
struct Case {
    system: System,
    operation: Operation,
    api: &'static str,
    requests: Arc<Requests>,
}

pub(super) async fn measure(args: &ReplicaArgs, source: &mut Source) -> anyhow::Result<Vec<Row>> {
    let cases: Vec<Case> =
        cases().into_iter().filter(|case| args.extent.wants(case.operation.part())).collect();
    let mut samples = BTreeMap::<(Operation, System, &'static str), Vec<Sample>>::new();
    for run in 1..=args.extent.runs() {
        for system in source.systems(run) {
            let mut cases = cases.iter().filter(|case| case.system == system).peekable();
            if cases.peek().is_none() {
                continue;
            }
            note!("run {run} of {}: {}", args.extent.runs(), system.name());
            let cluster = source.start(system).await?;
            let first = match system {
                System::Quartet => api::primary(&cluster).await?,
                _ => 0,
            };
            if system == System::Quartet {
                api::fill(&cluster.members[first].target, KEYS, VALUE_BYTES).await?;
            }
            for case in cases {
                let sample = sample(args, &cluster, first, case).await?;
                samples.entry((case.operation, system, case.api)).or_default().push(sample);
            }
            cluster.stop().await?;
        }
    }
    let mut rows: Vec<Row> = samples
        .into_iter()
        .map(|((operation, system, api), runs)| {
            Row::new(operation.name(), args.connections, (system, api), runs)
        })
        .collect();
    report::compare(&mut rows);
    Ok(rows)
}

fn cases() -> Vec<Case> {
    let case = |system, operation, api, requests| Case {
        system,
        operation,
        api,
        requests: Arc::new(requests),
    };
    let quartet = |operation, api| case(System::Quartet, operation, api, ours(operation, api));
    vec![
        quartet(Operation::Get, "eventual"),
        quartet(Operation::Get, "strong"),
        quartet(Operation::Put, "async"),
        quartet(Operation::Put, "quorum"),
        quartet(Operation::PutAll, "quorum"),
        case(System::Nginx, Operation::Get, "static file", static_file()),
        case(System::Webdis, Operation::Put, "SET", sets()),
        case(System::Webdis, Operation::PutAll, "MSET", multiple_sets()),
    ]
}

/// `level`: of the read or of the write.
pub(super) fn ours(operation: Operation, level: &str) -> Requests {
    match operation {
        Operation::Get => Requests::new((0..KEYS).map(|key| api::get(key, level)), VALUE_BYTES),
        Operation::Put => {
            let put = |key| api::put(key, level, api::value(key, VALUE_BYTES));
            Requests::new((0..KEYS).map(put), 0)
        }
        Operation::PutAll => {
            let batch = |first| api::batch(first..first + BATCH, level, VALUE_BYTES);
            Requests::new((0..KEYS).step_by(BATCH).map(batch), 0)
        }
    }
}

fn static_file() -> Requests {
    let request = Request::get(nginx::PATH).body(Bytes::new()).expect("the request is valid");
    Requests::new([request], VALUE_BYTES)
}

/// What Webdis answers to a write that Redis has taken.
const OK: &str = r#"{"SET":[true,"OK"]}"#;

fn sets() -> Requests {
    let set = |number| {
        Request::put(format!("/SET/{}", api::key(number)))
            .body(api::value(number, VALUE_BYTES).into())
            .expect("generated keys need no escaping")
    };
    Requests::new((0..KEYS).map(set), OK.len())
}

fn multiple_sets() -> Requests {
    let set = |first| {
        let pair = |number| format!("/{}/{}", api::key(number), api::value(number, VALUE_BYTES));
        let command: String = (first..first + BATCH).map(pair).collect();
        Request::post("/").body(format!("MSET{command}").into()).expect("the request is valid")
    };
    Requests::new((0..KEYS).step_by(BATCH).map(set), OK.len())
}

async fn sample(
    args: &ReplicaArgs,
    cluster: &Cluster,
    first: usize,
    case: &Case,
) -> anyhow::Result<Sample> {
    let window = Window::after(WARM_UP, args.extent.window());
    let load = Load {
        targets: vec![
            cluster.members.get(first).context("the cluster has no nodes")?.target.clone(),
        ],
        connections: args.connections.into(),
        requests: case.requests.clone(),
        window,
        threads: args.threads.into(),
        every: Duration::ZERO,
        seed: 1,
    };
    let (tally, spent) = tokio::join!(load::drive(load), cpu::spent(cluster, first, window));
    let mut tally = tally?;
    if case.operation == Operation::PutAll {
        tally.answered *= BATCH as u64;
    }
    Ok(Sample::new(&tally, window, &spent))
}
