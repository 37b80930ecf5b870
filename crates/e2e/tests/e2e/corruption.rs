//! WAL corruption is reported with file and offset, and corrupt data is neither skipped nor served.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;
use testkit::eventually;

use crate::node::{Node, ok};

const WRITES: u32 = 50;
const VALUE: &str = "a value of some length";
/// The WAL's write unit and the size of a batch trailer, in bytes.
const SECTOR: usize = 512;
const TRAILER: usize = 32;

#[tokio::test]
async fn corrupt_coordinator_log_is_reported() {
    check(with_keys("coordinator").await).await;
}

#[tokio::test]
async fn corrupt_broker_log_is_reported() {
    let broker = Node::start("broker").await;
    ok(broker.put("/v1/topics/t").json(&json!({}))).await;
    for number in 0..WRITES {
        ok(broker.post("/v1/topics/t/messages").json(&format!("{VALUE} {number}"))).await;
    }
    check(broker).await;
}

#[tokio::test]
async fn corrupt_replica_log_is_reported() {
    check(with_keys("replica").await).await;
}

/// An idle WAL appends an empty batch after the last real one, so that corruption there can be
/// distinguished from a torn write.
#[tokio::test]
async fn corrupt_last_acknowledged_write_is_not_mistaken_for_torn_write() {
    let mut coordinator = with_keys("coordinator").await;
    let file = largest_log_file(&coordinator.data_dir());
    until_confirmed(&file).await;
    coordinator.kill().await;
    let mut bytes = fs::read(&file).unwrap();
    // The last byte before the empty batch ends the trailer of a write that was acknowledged.
    let at = written(&bytes) - SECTOR - 1;
    bytes[at] ^= 0x10;
    fs::write(&file, bytes).unwrap();
    assert_reported(&mut coordinator, &file).await;
}

/// Corrupt padding loses no data, but is still reported.
#[tokio::test]
async fn flipped_padding_is_logged_and_everything_served() {
    let mut coordinator = with_keys("coordinator").await;
    coordinator.kill().await;
    let file = largest_log_file(&coordinator.data_dir());
    let mut bytes = fs::read(&file).unwrap();
    let end = written(&bytes);
    let padding = (end / 2..end).find(|&at| bytes[at..at + 64] == [0; 64]).expect("some padding");
    for at in [padding + 32, end + 100_000] {
        bytes[at] ^= 0x10;
    }
    fs::write(&file, bytes).unwrap();
    coordinator.restart().await;
    let name = file.file_name().unwrap().to_str().unwrap();
    eventually("the corruption is logged", || async {
        let log = coordinator.log();
        log.contains("log is corrupt") && log.contains(name)
    })
    .await;
    for number in 0..WRITES {
        let value = ok(coordinator.get(&format!("/v1/kv/key-{number}"))).await;
        assert_eq!(value.text().await.unwrap(), VALUE);
    }
}

/// Waits until the last batch of a WAL segment is followed by an empty one.
pub(crate) async fn until_confirmed(segment: &Path) {
    eventually("the last batch is followed by an empty one", async || {
        let bytes = fs::read(segment).unwrap();
        let trailer = written(&bytes) - TRAILER;
        let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap());
        number(trailer + 8) == SECTOR as u32 && number(trailer + 12) == number(trailer + 16)
    })
    .await;
}

async fn with_keys(service: &'static str) -> Node {
    let node = Node::start(service).await;
    for number in 0..WRITES {
        ok(node.put(&format!("/v1/kv/key-{number}")).body(VALUE)).await;
    }
    node
}

/// Kills the node, flips a bit in the middle of what it has written, and starts it again.
async fn check(mut node: Node) {
    // No graceful shutdown: its snapshot would make the log unnecessary.
    node.kill().await;
    let file = corrupt(&node.data_dir());
    assert_reported(&mut node, &file).await;
}

/// Asserts that the next start reports the file and the offset, and does not serve.
async fn assert_reported(node: &mut Node, file: &Path) {
    node.spawn();
    let name = file.file_name().and_then(|name| name.to_str()).expect("segments have plain names");
    let report = match node.exited_or_started().await {
        Ok(status) => {
            assert!(!status.success(), "the node exited successfully despite the corruption");
            node.log()
        }
        // The node stays alive for diagnosis, but is not ready and so gets no traffic.
        Err((status, report)) => {
            assert_eq!(status, 503, "{}: {report}", node.service());
            report + &node.log()
        }
    };
    let line = report.lines().find(|line| line.contains(name));
    let line = line.unwrap_or_else(|| panic!("nothing names {name}: {report}"));
    let after = line.split(name).nth(1).unwrap_or_default();
    assert!(after.contains(|c: char| c.is_ascii_digit()), "no offset: {line}");
}

/// Flips a bit of a value in the middle of the written part of the log.
fn corrupt(directory: &Path) -> PathBuf {
    let file = largest_log_file(directory);
    let mut bytes = fs::read(&file).unwrap();
    let written = written(&bytes);
    // Damage to padding or to the empty batch of an idle WAL would lose nothing.
    let is_value = |at: &usize| bytes[*at..].starts_with(VALUE.as_bytes());
    let at = (written / 2..written).find(is_value).expect("the log contains the value");
    bytes[at] ^= 0x10;
    fs::write(&file, bytes).unwrap();
    file
}

/// Returns the log file with the most written bytes.
fn largest_log_file(directory: &Path) -> PathBuf {
    let mut files = Vec::new();
    collect(directory, &mut files);
    let files = files.into_iter().filter(|file| {
        file.components().any(|part| part.as_os_str() == "wal" || part.as_os_str() == "log")
    });
    let files = files.map(|file| (written(&fs::read(&file).unwrap()), file));
    let (_, largest) = files.max().expect("there is a log");
    largest
}

fn collect(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, files);
        } else {
            files.push(path);
        }
    }
}

/// Returns the written length of a segment. Segments are preallocated with zeros.
fn written(bytes: &[u8]) -> usize {
    // Skip whole blocks first: a bytewise search takes seconds in a debug build.
    const ZEROS: [u8; 4096] = [0; 4096];
    let unused = bytes.rchunks(ZEROS.len()).take_while(|block| *block == ZEROS).count();
    let used = &bytes[..bytes.len() - unused * ZEROS.len()];
    used.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}
