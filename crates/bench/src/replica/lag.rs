//! How long a replica lacks what its primary has acknowledged, while the primary has much to do.
//!
//! Somebody writes a key, takes the position that the primary answers, and reads the key with it from
//! a replica, which answers when it is that far. What counts is the time in between, with the round
//! trip.

use std::time::Duration;

use ::api::replica::Written as Answered;
use anyhow::{Context, ensure};
use bytes::Bytes;
use http::Request;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::super::load::{self, Exchange, Load, Tally, Target, Window, Written};
use super::super::systems::System;
use super::args::ReplicaArgs;
use super::throughput::{Operation, VALUE_BYTES, WARM_UP, ours};
use super::{Source, api};
use cli::output::{Table, note, say};

/// Of what the store takes at most.
const SHARE: f64 = 0.8;
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(5);
/// Not among those that the load writes.
const KEY: usize = 1_000_000;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Lag {
    /// With as many connections as write, as fast as they can.
    pub(super) most_writes_per_second: f64,
    pub(super) writes_per_second: f64,
    pub(super) looks: u64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) max_ms: f64,
    pub(super) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

pub(super) async fn measure(args: &ReplicaArgs, source: &mut Source) -> anyhow::Result<Lag> {
    note!("measuring replication lag");
    let cluster = source.start(System::Quartet).await?;
    let primary = api::primary(&cluster).await?;
    let targets = cluster.targets(primary);
    let requests = std::sync::Arc::new(ours(Operation::Put, "quorum"));
    let load = |length, every| Load {
        targets: vec![targets[0].clone()],
        connections: args.connections.into(),
        requests: requests.clone(),
        window: Window::after(WARM_UP, length),
        threads: args.threads.into(),
        every,
        seed: 1,
    };
    let rate = |tally: &Tally, window: Duration| tally.answered as f64 / window.as_secs_f64();
    let most =
        rate(&load::drive(load(args.extent.window(), Duration::ZERO)).await?, args.extent.window());
    ensure!(most > 0.0, "cannot measure replication lag: the primary acknowledged no writes");
    let every = Duration::from_secs_f64(f64::from(args.connections) / (SHARE * most));
    let steady = load(args.lag_window(), every);
    let window = steady.window;
    let (primary, replica) = (targets[0].clone(), targets[1].clone());
    let looking = load::on_thread("lag", async move || look(&primary, &replica, window).await);
    let (written, seen) = tokio::join!(load::drive(steady), looking);
    let (mut written, seen) = (written?, seen?);
    cluster.stop().await?;
    let writes_per_second = rate(&written, args.lag_window());
    written.add(&seen);
    Ok(Lag {
        most_writes_per_second: most,
        writes_per_second,
        looks: seen.answered,
        p50_ms: seen.quantile_ms(0.5),
        p99_ms: seen.quantile_ms(0.99),
        max_ms: seen.max_ms(),
        errors: written.errors,
        first_error: written.first_error,
    })
}

async fn look(primary: &Target, replica: &Target, window: Window) -> anyhow::Result<Tally> {
    let put = Written::new(&api::put(KEY, "async", api::value(KEY, VALUE_BYTES)));
    let (mut primary, mut replica) =
        (Exchange::open(primary).await?, Exchange::open(replica).await?);
    let mut tally = Tally::new();
    loop {
        let answer = primary.ask(&put).await?;
        let acknowledged = Instant::now();
        if window.end <= acknowledged {
            return Ok(tally);
        }
        ensure!(answer.status.is_success(), "the primary returned {answer}");
        let answered: Answered =
            serde_json::from_slice(&answer.body).context("cannot parse the response to a put")?;
        let answer = replica.ask(&Written::new(&get(&answered.version.to_string()))).await?;
        match answer.status.is_success() {
            true => tally.record(window, acknowledged, Instant::now()),
            false => tally.fail(1, || format!("the replica returned {answer}")),
        }
        sleep(PAUSE).await;
    }
}

fn get(session: &str) -> Request<Bytes> {
    let mut request = api::get(KEY, "session");
    let session = session.parse().expect("a version is a valid header value");
    request.headers_mut().insert(::api::headers::SESSION, session);
    request
}

pub(super) fn print(one: &Lag) {
    let mut table =
        Table::new(["MAX WRITES/S", "WRITES/S", "SAMPLES", "P50 MS", "P99 MS", "MAX MS", "ERRORS"]);
    table.row([
        format!("{:.0}", one.most_writes_per_second),
        format!("{:.0}", one.writes_per_second),
        one.looks.to_string(),
        format!("{:.2}", one.p50_ms),
        format!("{:.2}", one.p99_ms),
        format!("{:.1}", one.max_ms),
        one.errors.to_string(),
    ]);
    (0..=6).for_each(|column| table.right(column));
    table.print();
    if let Some(error) = &one.first_error {
        say!("first error: {error}");
    }
}
