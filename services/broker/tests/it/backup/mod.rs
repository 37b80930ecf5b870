//! Backup and restore, with the real `restore` command.

mod captures;
mod cluster;
mod concurrent;
mod content;
mod continuous;
mod exchanges;
mod extended;
mod files;
mod gaps;
mod import;
mod purged;
mod queue_options;
mod shares;
mod suspension;

use std::path::Path;
use std::process::Command;

use broker::Config;
use reqwest::{Method, Response};
use serde_json::Value;
use simulator::World;
use tempfile::TempDir;

use crate::cluster_fixture::Cluster;
use crate::server::{Broker, data};
use crate::simulated_disk::copy_data_dir;

const SNAPSHOT: &str = "/v1/snapshot";

async fn start_download(broker: &Broker) -> Response {
    broker.request(Method::GET, SNAPSHOT).send().await.unwrap().error_for_status().unwrap()
}

async fn download(broker: &Broker) -> Vec<u8> {
    start_download(broker).await.bytes().await.unwrap().to_vec()
}

/// Runs `quartet-broker restore` for a cluster that replaces the original. Both results hold its stderr.
fn restore_into(backup: &[u8], data_dir: &Path) -> Result<String, String> {
    restore_with(backup, data_dir, &["--suspend=none"])
}

/// Like [`restore_into`], with these options. With `--archive-stream`, the backup is such a stream.
fn restore_with(backup: &[u8], data_dir: &Path, options: &[&str]) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), backup).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quartet-broker"));
    command.args(["restore", "--data-dir"]).arg(data_dir).args(options);
    if options.contains(&"--archive-stream") {
        command.stdin(file.reopen().unwrap());
    } else {
        command.arg("--from").arg(file.path());
    }
    let output = command.output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    if output.status.success() { Ok(stderr) } else { Err(stderr) }
}

fn restore(backup: &[u8]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    restore_into(backup, dir.path()).unwrap();
    dir
}

async fn start_restored(backup: &[u8]) -> Broker {
    Broker::start_in(restore(backup), Config::default()).await
}

/// Starts one simulated broker on a copy of a restored data directory. Others can join it.
async fn start_cluster_of_one(world: &World, restored: &TempDir) -> Cluster {
    Cluster::start_prepared(world, 1, |node| {
        copy_data_dir(restored.path(), &node.machine().disk(), node.data_dir());
    })
    .await
}

/// The payloads in the response of a read or a peek.
fn payloads(page: &Value) -> Vec<&str> {
    data(page["messages"].as_array().unwrap())
}
