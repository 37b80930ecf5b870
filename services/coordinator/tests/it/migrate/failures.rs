//! Migrations that fail or warn. A failure leaves nothing behind.

use std::path::Path;

use serde_json::json;
use testkit::{Process, Signal, TIMEOUT};

use super::live::enable_auth;
use super::verification_proxy::{self, Resume};
use super::{SNAPSHOT, command, entries, migrate, run, v3};
use crate::process;
use crate::server::Server;

/// Runs a migration that must fail with `text` and leave `dir` unchanged.
async fn assert_fails(dir: &Path, arguments: &str, text: &str) {
    let before = entries(dir);
    let stderr = migrate(dir, arguments).await.unwrap_err();
    assert!(stderr.contains(text), "{arguments}: {stderr}");
    assert_eq!(entries(dir), before, "{arguments}");
}

#[tokio::test]
async fn unusable_file_or_destination_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut corrupt = SNAPSHOT.to_vec();
    corrupt[20_000] ^= 1;
    let raw = &SNAPSHOT[..SNAPSHOT.len() - 32];
    for (name, bytes) in [("db", SNAPSHOT), ("corrupt", &corrupt), ("raw", raw), ("empty", b"")] {
        std::fs::write(dir.join(name), bytes).unwrap();
    }
    migrate(dir, "--from raw --skip-hash-check --output backup").await.unwrap();
    for destination in ["--data-dir new", "--output new"] {
        for (source, text) in [
            ("corrupt", "checksum mismatch"),
            ("corrupt --skip-hash-check", "checksum mismatch"),
            ("raw", "raw has no checksum"),
            ("empty", "not an etcd snapshot"),
            ("backup", "is a coordinator or its backup"),
            (".", "is a directory"),
            ("missing", "neither an existing file nor a URL"),
            ("db --quota-bytes 10000", "raise --quota-bytes"),
            ("db --max-request-bytes 5000", "the key \"large\" has 9005 bytes"),
        ] {
            assert_fails(dir, &format!("--from {source} {destination}"), text).await;
        }
    }
    assert_fails(dir, "--from db --data-dir .", "is not empty").await;
    assert_fails(dir, "--from db --output db", "db already exists").await;
    assert!(std::fs::read(dir.join("db")).unwrap() == SNAPSHOT);
    let restore = run(command(dir, "restore --from db --data-dir new")).await.unwrap_err();
    assert!(restore.contains("quartet-coordinator migrate --from db"), "{restore}");
}

#[tokio::test]
async fn wrong_url_and_incomplete_options_are_explained() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = Server::start().await;
    let closed = testkit::free_address();
    let url = coordinator.url("");
    for (source, text) in [
        (closed.to_string(), "check that etcd is running"),
        (url.replace("http", "https"), "that it uses TLS"),
        (format!("{url} --cert client.pem"), "needs all of --cert, --key and --cacert"),
        (format!("{url} --cacert ca.pem"), "ca.pem: cannot read the file"),
        (format!("{url} --user root"), "the user root needs a password"),
        (url, "is a coordinator or its backup"),
    ] {
        assert_fails(dir.path(), &format!("--from {source} --data-dir new"), text).await;
    }
}

#[tokio::test]
async fn missing_wrong_and_unprivileged_credentials_are_explained() {
    let Some(etcd) = testkit::Server::etcd().await else { return };
    enable_auth(&etcd.url()).await;
    let dir = tempfile::tempdir().unwrap();
    for (credentials, text) in [
        ("", "a user with the root role"),
        (" --user alice --password alice-password", "a user with the root role"),
        (" --user root:wrong", "check --user and --password"),
    ] {
        let arguments = format!("--from {} --data-dir new{credentials}", etcd.url());
        assert_fails(dir.path(), &arguments, text).await;
    }
}

/// Starts a migration, and returns once it waits to verify the keys.
async fn start_held(dir: &Path, etcd: &testkit::Server, options: &str) -> (Process, Resume) {
    let (url, held) = verification_proxy::start(&etcd.url()).await;
    let process =
        process::spawn("migrate", command(dir, &format!("migrate --from {url} {options}")));
    let held = tokio::time::timeout(TIMEOUT, held).await;
    let Ok(Ok(resume)) = held else { panic!("no verification request: {}", process.log()) };
    (process, resume)
}

/// Asserts that the migration fails with `text` and leaves only its log.
async fn assert_aborts(mut process: Process, dir: &Path, text: &str) {
    assert_eq!(process.wait(TIMEOUT).await.unwrap().code(), Some(1), "{}", process.log());
    assert!(process.log().contains(text), "{}", process.log());
    assert_eq!(entries(dir), ["log"]);
}

async fn put(etcd: &testkit::Server) {
    v3(&etcd.url(), "", "kv/put", json!({ "key": "YQ==" })).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_after_snapshot_are_reported() {
    let Some(etcd) = testkit::Server::etcd().await else { return };
    let dir = tempfile::tempdir().unwrap();
    for (options, text) in [
        ("--data-dir new", "keys were written, from revision 1 to 2"),
        ("--data-dir new --bump-revision 1", "etcd has reached revision 3"),
    ] {
        let (process, resume) = start_held(dir.path(), &etcd, options).await;
        put(&etcd).await;
        resume.send(None).unwrap();
        assert_aborts(process, dir.path(), text).await;
    }
    let (mut process, resume) =
        start_held(dir.path(), &etcd, "--data-dir new --allow-incomplete").await;
    put(&etcd).await;
    v3(&etcd.url(), "", "lease/grant", json!({ "TTL": 5000 })).await;
    v3(&etcd.url(), "", "auth/role/add", json!({ "name": "late" })).await;
    resume.send(None).unwrap();
    assert!(process.wait(TIMEOUT).await.unwrap().success(), "{}", process.log());
    for text in ["warning: etcd changed", "3 to 4", "1 leases were granted", "users, roles or"] {
        assert!(process.log().contains(text), "{}", process.log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn difference_or_signal_during_verification_leaves_nothing() {
    let Some(etcd) = testkit::Server::etcd().await else { return };
    let dir = tempfile::tempdir().unwrap();
    put(&etcd).await;
    put(&etcd).await;
    for destination in ["--data-dir new", "--output new"] {
        let (process, resume) = start_held(dir.path(), &etcd, destination).await;
        resume.send(Some(2)).unwrap();
        assert_aborts(process, dir.path(), "verification failed: the key \"a\" differs").await;

        let (process, _held) = start_held(dir.path(), &etcd, destination).await;
        process.signal(Signal::INT).unwrap();
        assert_aborts(process, dir.path(), "interrupted").await;
    }
}
