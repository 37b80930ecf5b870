//! The `quartet-replica restore` command.

use std::path::Path;
use std::process::{Command, Output};

use reqwest::StatusCode;

use crate::support::{http, send, start_standalone};

pub(crate) fn restore(from: &Path, to: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quartet-replica"));
    command.arg("restore").arg("--from").arg(from).arg("--data-dir").arg(to);
    command.output().expect("the process runs")
}

#[tokio::test]
async fn restored_node_has_same_keys_and_versions() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    let target = dir.path().join("target");
    let file = dir.path().join("snapshot");
    let node = start_standalone(&source).await;
    let key = |url: &str, key: &str| format!("{url}/v1/kv/{key}");
    let mut last = String::new();
    for i in 0..1500 {
        let url = format!("{}?ttl_seconds=3600", key(&node.url, &format!("%FF/{i}")));
        let put = http().put(url).header("content-type", "text/plain").body(vec![0xff, i as u8]);
        last = send(put).await.header("etag").to_owned();
    }
    let snapshot = send(http().get(format!("{}/v1/snapshot", node.url))).await;
    // The source's history continues, through more epochs than the restored node starts with.
    let mut node = node;
    for _ in 0..3 {
        node.stop().await;
        node = start_standalone(&source).await;
    }
    let late = send(http().put(key(&node.url, "late")).body("1")).await;
    node.stop().await;

    // Truncate the snapshot in its last line, and in an earlier one.
    for cut in [snapshot.body.len() - 20, snapshot.body.len() / 2] {
        std::fs::write(&file, &snapshot.body[..cut]).unwrap();
        let rejected = restore(&file, &target);
        assert!(!rejected.status.success() && !target.exists(), "{rejected:?}");
        assert!(String::from_utf8_lossy(&rejected.stderr).contains("truncated"), "{rejected:?}");
    }
    std::fs::write(&file, &snapshot.body).unwrap();
    let rejected = restore(&file, &source);
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("not empty"), "{rejected:?}");
    let restored = restore(&file, &target);
    assert!(restored.status.success(), "{restored:?}");
    let stderr = String::from_utf8_lossy(&restored.stderr);
    assert!(stderr.contains("1500 keys"), "{stderr}");
    assert!(!stderr.contains('\\') && stderr.trim().lines().count() == 2, "{stderr}");

    for _ in 0..2 {
        let node = start_standalone(&target).await;
        let url = key(&node.url, "%FF/1499");
        for _ in 0..5 {
            send(http().put(key(&node.url, "new")).body("1")).await;
        }
        let read = send(http().get(&url)).await;
        assert_eq!((&read.body[..], read.header("etag")), (&[0xff, 1499_u16 as u8][..], &*last));
        assert_eq!(read.header("content-type"), "text/plain");
        let lost = http().get(key(&node.url, "late")).header("x-session", late.header("x-session"));
        assert_eq!(send(lost).await.code(), "history-lost", "the snapshot predates this write");
        let swapped = send(http().put(&url).header("if-match", &last).body("new")).await;
        assert_eq!(swapped.status, StatusCode::OK, "an old ETag must stay valid: {swapped:?}");
        let back = send(
            http().put(&url).body(vec![0xff, 1499_u16 as u8]).header("content-type", "text/plain"),
        );
        last = back.await.header("etag").to_owned();
        node.stop().await;
    }
}

/// Returns the snapshot of a temporary node that has the key `color`.
async fn small_snapshot(dir: &Path) -> String {
    let node = start_standalone(&dir.join("source")).await;
    send(http().put(format!("{}/v1/kv/color", node.url)).body("blue")).await;
    let snapshot = send(http().get(format!("{}/v1/snapshot", node.url))).await;
    node.stop().await;
    snapshot.text().to_owned()
}

#[tokio::test]
async fn snapshot_with_bom_crlf_and_blank_lines_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let snapshot = small_snapshot(dir.path()).await;
    let file = dir.path().join("snapshot");
    let target = dir.path().join("target/");
    std::fs::write(&file, format!("\u{feff}\r\n{}", snapshot.replace('\n', "\r\n\r\n"))).unwrap();
    let restored = restore(&file, &target);
    assert!(restored.status.success(), "{restored:?}");
    let node = start_standalone(&target).await;
    assert_eq!(send(http().get(format!("{}/v1/kv/color", node.url))).await.text(), "blue");
    node.stop().await;
}

#[tokio::test]
async fn invalid_snapshot_error_names_line_and_field() {
    let dir = tempfile::tempdir().unwrap();
    let snapshot = small_snapshot(dir.path()).await;
    let file = dir.path().join("snapshot");
    let target = dir.path().join("target");
    for (text, expected) in [
        (snapshot.replace("\"main\"", "7"), "line 1: invalid field `group`"),
        (snapshot.replace("\"blue\"", "7"), "line 2: invalid field `value`"),
        (snapshot.replace("color", "50%"), "line 2: `key`"),
        (snapshot.repeat(2), "line 3: data follows"),
    ] {
        std::fs::write(&file, text).unwrap();
        let rejected = restore(&file, &target);
        assert!(String::from_utf8_lossy(&rejected.stderr).contains(expected), "{rejected:?}");
        assert!(!rejected.status.success() && !target.exists(), "{rejected:?}");
    }
}

#[tokio::test]
async fn second_restore_of_same_snapshot_rejects_ids_of_first() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot");
    std::fs::write(&file, small_snapshot(dir.path()).await).unwrap();
    std::fs::create_dir_all(dir.path().join("volume/lost+found")).unwrap();
    std::os::unix::fs::symlink("volume", dir.path().join("link")).unwrap();
    let mut lost: Option<(String, String)> = None;
    for target in ["first/", "link"].map(|name| dir.path().join(name)) {
        let restored = restore(&file, &target);
        assert!(restored.status.success(), "{restored:?}");
        let node = start_standalone(&target).await;
        let url = format!("{}/v1/kv/color", node.url);
        let put = send(http().put(&url).header("idempotency-key", "k").body("red")).await;
        assert_ne!(put.json()["replayed"], true);
        if let Some((etag, token)) = &lost {
            let swap = send(http().put(&url).header("if-match", etag).body("green")).await;
            assert_eq!(swap.code(), "precondition-failed");
            let read = send(http().get(&url).header("x-session", token)).await;
            assert_eq!(read.code(), "history-lost");
            let feed = send(http().get(format!("{}/v1/changes?from={token}", node.url))).await;
            assert_eq!(feed.code(), "history-lost");
        }
        lost = Some((put.header("etag").to_owned(), put.header("x-session").to_owned()));
        node.stop().await;
    }
}

#[tokio::test]
async fn lost_session_stays_lost_after_restore_of_restored_store() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot");
    let mut node = start_standalone(&dir.path().join("source")).await;
    let mut lost = Vec::new();
    for target in ["first", "second"].map(|name| dir.path().join(name)) {
        let snapshot = send(http().get(format!("{}/v1/snapshot", node.url))).await;
        std::fs::write(&file, &snapshot.body).unwrap();
        lost.push(send(http().put(format!("{}/v1/kv/late", node.url)).body("1")).await);
        node.stop().await;
        assert!(restore(&file, &target).status.success());
        node = start_standalone(&target).await;
    }
    for put in lost {
        let read = http().get(format!("{}/v1/kv", node.url));
        assert_eq!(
            send(read.header("x-session", put.header("x-session"))).await.code(),
            "history-lost"
        );
    }
    node.stop().await;
}
