//! The benchmark workload, modelled on the replica's use of its engine.
//!
//! A batch corresponds to log entries with one put each. It reads the old records, then writes the
//! new ones, an expiry for 10% of the keys, and the position with the digest. The engine is synced
//! every 64 MiB.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::engines::{Batch, Engine};

/// A record's header (version, expiry, content type) and a value of 256 bytes.
const RECORD_BYTES: usize = 280;
const SYNC_BYTES: usize = 64 << 20;
/// Size of the metadata in each batch: position, epochs and digest.
const META_BYTES: usize = 96;
/// Number of expired keys removed per batch.
const EXPIRED: usize = 256;
const PHASE: Duration = Duration::from_secs(8);

/// Prefix of the expiry index, which sorts by time and before the records (`k`).
const EXPIRY: u8 = b'e';

pub(crate) fn measure<E: Engine>(dir: &Path, keys: u64) {
    let engine = E::open(dir);
    let mut writer = Writer { engine: &engine, keys, version: 0, random: 1, unsynced: 0 };
    let start = Instant::now();
    for first in (0..keys).step_by(512) {
        writer.apply((first..(first + 512).min(keys)).map(|i| i * 2_654_435_761 % keys));
    }
    report("load, batches of 512", format!("{:.0}/s", keys as f64 / start.elapsed().as_secs_f64()));
    for size in [1, 64, 512] {
        let (rate, times) = writer.overwrite(size, || false);
        report(&format!("overwrite, batches of {size}"), format!("{rate:.0}/s, {times}"));
    }
    report("reads", reads(&engine, keys, PHASE / 2));
    reads_and_writes(&mut writer);
    pages(&engine, keys);
    full_scan(&engine);
    expire(&mut writer);
    let written = field("/proc/self/io", "write_bytes:");
    let payload_bytes = writer.version * RECORD_BYTES as u64;
    report(
        "bytes written for each of a record",
        format!("{:.1}", written as f64 / payload_bytes as f64),
    );
    report("memory of its own", format!("{} MiB", field("/proc/self/status", "RssAnon:") >> 10));
    // Exit without closing the engine, as after a kill.
    std::process::exit(0);
}

pub(crate) fn reopen<E: Engine>(dir: &Path, keys: u64) {
    let start = Instant::now();
    let engine = E::open(dir);
    let found = (0..100).filter(|i| engine.get(&key(i * 7919 % keys)).is_some()).count();
    assert!(found > 50, "only {found} of 100 keys are there");
    report("open and read 100 keys", format!("{} ms", start.elapsed().as_millis()));
}

/// The one thread that applies entries.
struct Writer<'a, E> {
    engine: &'a E,
    keys: u64,
    /// Version of the newest record, which also serves as its expiry time.
    version: u64,
    random: u64,
    unsynced: usize,
}

impl<E: Engine> Writer<'_, E> {
    /// One put for each of `keys`, in one batch.
    fn apply(&mut self, keys: impl Iterator<Item = u64>) {
        let mut batch = Batch::new();
        for i in keys {
            self.version += 1;
            let key = key(i);
            let old = match batch.get(&key) {
                Some(newer) => newer.clone(),
                None => self.engine.get(&key),
            };
            let expires = i.is_multiple_of(10);
            if let Some(old) = old.filter(|_| expires) {
                batch.insert(expiry(&old[..8], &key), None);
            }
            let version = self.version.to_be_bytes();
            if expires {
                batch.insert(expiry(&version, &key), Some(version.to_vec()));
            }
            batch.insert(key, Some(self.record()));
        }
        self.write(batch);
    }

    fn write(&mut self, mut batch: Batch) {
        batch.insert(vec![b'm'], Some(vec![self.version as u8; META_BYTES]));
        self.unsynced += batch.len() * RECORD_BYTES;
        self.engine.write(&batch);
        if self.unsynced >= SYNC_BYTES {
            self.engine.persist();
            self.unsynced = 0;
        }
    }

    /// Returns an incompressible record.
    fn record(&mut self) -> Vec<u8> {
        let mut record = self.version.to_be_bytes().to_vec();
        while record.len() < RECORD_BYTES {
            record.extend(next(&mut self.random).to_le_bytes());
        }
        record
    }

    /// Writes batches of `size` random keys for [`PHASE`] or until `stop`. Returns the entries per
    /// second and the batch latencies.
    fn overwrite(&mut self, size: u64, stop: impl Fn() -> bool) -> (f64, Latencies) {
        let start = Instant::now();
        let mut times = Vec::new();
        while start.elapsed() < PHASE && !stop() {
            let before = Instant::now();
            let mut random = next(&mut self.random);
            let keys = self.keys;
            self.apply((0..size).map(|_| next(&mut random) % keys));
            times.push(before.elapsed());
        }
        let rate = (size * times.len() as u64) as f64 / start.elapsed().as_secs_f64();
        (rate, Latencies::new(times))
    }
}

/// Measures sequential reads of random keys.
fn reads(engine: &impl Engine, keys: u64, time: Duration) -> String {
    let start = Instant::now();
    let mut times = Vec::new();
    let mut random = 7;
    while start.elapsed() < time {
        let before = Instant::now();
        engine.get(&key(next(&mut random) % keys)).expect("every key exists");
        times.push(before.elapsed());
    }
    let rate = times.len() as f64 / start.elapsed().as_secs_f64();
    format!("{rate:.0}/s, {}", Latencies::new(times))
}

/// Measures a reader and a writer that run concurrently.
fn reads_and_writes<E: Engine>(writer: &mut Writer<'_, E>) {
    let done = AtomicBool::new(false);
    let keys = writer.keys;
    let engine = writer.engine;
    let (read, (rate, times)) = std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let read = reads(engine, keys, PHASE);
            done.store(true, Ordering::Relaxed);
            read
        });
        let written = writer.overwrite(64, || done.load(Ordering::Relaxed));
        (reader.join().expect("every key exists"), written)
    });
    report("reads beside a writer", read);
    report("that writer, batches of 64", format!("{rate:.0}/s, {times}"));
}

/// `GET /v1/kv?prefix=`: a page of 100 records.
fn pages(engine: &impl Engine, keys: u64) {
    let start = Instant::now();
    let mut times = Vec::new();
    let mut random = 5;
    while start.elapsed() < PHASE / 2 {
        let before = Instant::now();
        let mut left = 100;
        engine.scan(&key(next(&mut random) % keys), &mut |_, value| {
            left -= usize::from(value.len() == RECORD_BYTES);
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        times.push(before.elapsed());
    }
    report("pages of 100 records", Latencies::new(times).to_string());
}

/// Measures a full scan, as for a snapshot transfer.
fn full_scan(engine: &impl Engine) {
    let start = Instant::now();
    let mut bytes = 0;
    engine.scan(b"k", &mut |key, value| {
        bytes += key.len() + value.len();
        ControlFlow::Continue(())
    });
    let rate = (bytes >> 20) as f64 / start.elapsed().as_secs_f64();
    report("everything in order", format!("{rate:.0} MiB/s"));
}

/// Repeatedly removes the oldest expired keys, as the primary does every second.
fn expire<E: Engine>(writer: &mut Writer<'_, E>) {
    let start = Instant::now();
    let mut times = Vec::new();
    while start.elapsed() < PHASE {
        let before = Instant::now();
        let mut batch = Batch::new();
        writer.engine.scan(&[EXPIRY], &mut |expiry, _| {
            if expiry[0] != EXPIRY || batch.len() >= 2 * EXPIRED {
                return ControlFlow::Break(());
            }
            batch.insert(expiry.to_vec(), None);
            batch.insert(expiry[9..].to_vec(), None);
            ControlFlow::Continue(())
        });
        if batch.is_empty() {
            break;
        }
        writer.write(batch);
        times.push(before.elapsed());
    }
    report(&format!("expire {EXPIRED} keys"), Latencies::new(times).to_string());
}

fn key(i: u64) -> Vec<u8> {
    format!("kuser/{i:012}").into_bytes()
}

fn expiry(at: &[u8], key: &[u8]) -> Vec<u8> {
    [&[EXPIRY], at, key].concat()
}

/// Deterministic random numbers (splitmix64), so that both engines get the same workload.
fn next(random: &mut u64) -> u64 {
    *random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*random ^ (*random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Latencies in ascending order.
struct Latencies(Vec<Duration>);

impl Latencies {
    fn new(mut times: Vec<Duration>) -> Self {
        times.sort();
        Self(times)
    }
}

impl std::fmt::Display for Latencies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let last = self.0.len() - 1;
        let [p50, p99, max] = [last / 2, last * 99 / 100, last].map(|at| self.0[at]);
        write!(f, "p50 {p50:.0?}, p99 {p99:.0?}, max {max:.0?}")
    }
}

fn report(label: &str, value: String) {
    println!("{label}\t{value}");
}

/// Reads a numeric field from a `/proc` file.
fn field(file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(file).unwrap();
    let value =
        text.lines().find_map(|line| line.strip_prefix(name)).expect("the /proc field exists");
    value.trim().trim_end_matches(" kB").parse().unwrap()
}

/// Bytes on the disk, as `du` counts them.
pub(crate) fn size(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let found = path.metadata().unwrap();
    if found.is_dir() {
        std::fs::read_dir(path).unwrap().map(|entry| size(&entry.unwrap().path())).sum()
    } else {
        found.blocks() * 512
    }
}
