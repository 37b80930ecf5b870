//! Durable puts on a single node, compared with Redis `SET` on its own protocol.

use std::sync::Arc;

use super::api;
use super::args::ReplicaArgs;
use super::throughput::VALUE_BYTES;
use crate::load::Requests;
use crate::load_tool::{Tool, redis};
use crate::payload;
use crate::report::{self, Row, Sample, Samples};
use crate::systems::{Launcher, System};

const OPERATION: &str = "put, one node";
/// Number of keys that the puts choose from at random.
const KEY_COUNT: usize = 100_000;
/// On one node, this acknowledges after the node's own fdatasync.
const ACK: &str = "quorum";

pub(super) async fn measure(args: &ReplicaArgs, launcher: &Launcher) -> anyhow::Result<Vec<Row>> {
    let puts = (0..KEY_COUNT).map(|key| api::put(key, ACK, VALUE_BYTES));
    let requests = Arc::new(Requests::new(puts, 0));
    let connections = args.connections;
    let window = args.common.window();
    let mut samples = Samples::new();
    for run in args.common.runs() {
        for system in launcher.systems(run) {
            let announce = || args.common.announce(run, &format!("{OPERATION}: {}", system.name()));
            if system == System::Quartet {
                announce();
                let cluster = launcher.start_replicas(1, Vec::new()).await?;
                let endpoints = cluster.endpoints(api::primary(&cluster).await?);
                let load = args.generator.load(endpoints, connections, requests.clone(), window);
                let sample = Sample::of_load(load, &cluster, 0, 1).await?;
                samples.add(OPERATION, connections, system, ACK, sample);
                launcher.discard(cluster).await?;
            } else if let (System::Redis, Some(path)) = (system.product(), &args.redis_benchmark) {
                announce();
                let cluster = launcher.start_redis(system, 1).await?;
                let tool = Tool { path: path.clone(), cluster: &cluster, window };
                let keys = KEY_COUNT.to_string();
                let value = payload::text(0, VALUE_BYTES);
                let command = ["-r", &keys, "SET", "bench-__rand_int__", &value];
                let sample = redis::measure(&tool, connections, 1, &command).await?;
                samples.add(OPERATION, connections, system, "SET", sample);
                launcher.discard(cluster).await?;
            }
        }
    }
    Ok(samples.into_rows(|operation| operation))
}

pub(super) fn print(rows: &[Row]) {
    let title = format!(
        "Puts of {VALUE_BYTES}-byte values to {KEY_COUNT} random keys on one node (closed loop); \
         Redis uses its own protocol"
    );
    report::print(&title, rows);
}
