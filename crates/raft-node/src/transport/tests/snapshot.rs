//! Snapshot transfers, complete and resumed.

use resilience::copy_progress::{CopyKind, CopySubject};
use storage::snapshot::Snapshot;

use super::network::Proxy;
use super::requests::get;
use super::*;
use crate::state_machine::FetchedSnapshot;

fn bytes(len: usize) -> Bytes {
    (0..len).map(|at| (at >> 8) as u8 ^ at as u8).collect::<Vec<_>>().into()
}

fn save(node: &Node, index: u64, bytes: Bytes) -> Snapshot {
    let snapshot = Snapshot { index: Index(index), term: Term(3), bytes };
    node.transport.shared.snapshots.save(GROUP, &snapshot).unwrap();
    snapshot
}

async fn fetch(node: &Node, from: NodeId, index: u64) -> Result<FetchedSnapshot, FetchError> {
    let copy = node.transport.copies().start(CopyKind::Snapshot, CopySubject::Group(GROUP.0));
    node.transport.fetch(from, GROUP, Index(index), &copy).await
}

/// Two nodes, the first reaching the second through a proxy.
async fn through_proxy() -> (Node, Node, Proxy) {
    let mut one = Node::start(1).await;
    let two = Node::start(2).await;
    let proxy = Proxy::to(two.address).await;
    one.set_peers(&[(two.id, proxy.address)]);
    one.until_connected(two.id).await;
    (one, two, proxy)
}

#[tokio::test]
async fn snapshot_is_fetched_intact() {
    let (one, two, _proxy) = through_proxy().await;
    for len in [0, 1, 256 * 1024, 3_000_001] {
        let saved = save(&two, 7, bytes(len));
        let fetched = fetch(&one, two.id, 7).await.unwrap();
        assert!(fetched.data().read(usize::MAX).unwrap() == saved.bytes, "{len}");
    }
    let received = one.peer_metrics(two.id);
    let sent = two.peer_metrics(one.id);
    assert_eq!(received.snapshot_received_bytes.get(), 1 + 256 * 1024 + 3_000_001);
    assert_eq!(sent.snapshot_sent_bytes.get(), 0, "the second node has no peers");
}

#[tokio::test]
async fn interrupted_transfer_resumes_at_last_byte() {
    let (one, two, proxy) = through_proxy().await;
    let saved = save(&two, 7, bytes(5 << 20));
    proxy.cut_after(700_000);
    let fetched = fetch(&one, two.id, 7).await.unwrap();
    let store = &one.transport.shared.snapshots;
    assert!(store.load(GROUP).unwrap().is_none(), "the snapshot is only staged");
    fetched.save(store, GROUP, saved.index, saved.term).unwrap();
    assert!(store.load(GROUP).unwrap() == Some(saved));
    let transferred = one.peer_metrics(two.id).snapshot_received_bytes.get();
    assert_eq!(transferred, 5 << 20, "no byte is transferred twice");
    assert!(proxy.connections() > 7, "{} connections", proxy.connections());
}

#[tokio::test]
async fn fetch_without_progress_fails() {
    let mut settings = config(1);
    settings.backoff_max = Duration::from_millis(20);
    let one = Node::start_with(settings, 64).await;
    let mut two = Node::start(2).await;
    save(&two, 7, bytes(100));
    two.kill_listener().await;
    one.set_peers(&[(two.id, two.address)]);
    let error = fetch(&one, two.id, 7).await.unwrap_err();
    assert!(matches!(error, FetchError::NoProgress { .. }), "{error}");
    let unknown = fetch(&one, NodeId(9), 7).await.unwrap_err();
    assert!(matches!(unknown, FetchError::UnknownPeer(NodeId(9))), "{unknown}");
}

#[tokio::test]
async fn missing_or_replaced_snapshot_is_reported_gone() {
    let (one, two, _proxy) = through_proxy().await;
    let gone = async |index| {
        let error = fetch(&one, two.id, index).await.unwrap_err();
        assert!(matches!(error, FetchError::Gone { .. }), "{error}");
    };
    gone(7).await;
    save(&two, 9, bytes(10));
    gone(10).await;
    gone(8).await;
    let (status, _, body) = get(two.address, "/peer/v1/snapshots/1/8", &[]).await;
    let problem: Value = serde_json::from_slice(&body).unwrap();
    assert_eq!((status, &problem["newest_index"]), (410, &9.into()));
}

#[tokio::test]
async fn corrupt_snapshot_is_rejected() {
    let (one, two, _proxy) = through_proxy().await;
    save(&two, 7, bytes(1000));
    let file = std::fs::read_dir(two.dir.path()).unwrap().next().unwrap().unwrap().path();
    let mut corrupt = std::fs::read(&file).unwrap();
    *corrupt.last_mut().unwrap() ^= 1;
    std::fs::write(&file, corrupt).unwrap();
    let error = fetch(&one, two.id, 7).await.unwrap_err();
    assert!(matches!(error, FetchError::Corrupt), "{error}");
}

#[tokio::test]
async fn oversized_snapshot_is_rejected_before_download() {
    let mut settings = config(1);
    settings.max_snapshot_bytes = 999;
    let one = Node::start_with(settings, 64).await;
    let two = Node::start(2).await;
    one.set_peers(&[(two.id, two.address)]);
    save(&two, 7, bytes(1000));
    let error = fetch(&one, two.id, 7).await.unwrap_err();
    assert!(matches!(error, FetchError::TooLarge { len: 1000, max: 999 }), "{error}");
}

#[tokio::test]
async fn range_requests_follow_rfc_9110() {
    let two = Node::start(2).await;
    save(&two, 7, bytes(1000));
    let path = "/peer/v1/snapshots/1/7";
    let (status, headers, body) = get(two.address, path, &[]).await;
    assert_eq!((status, body.len()), (200, 1000));
    assert_eq!(headers["accept-ranges"], "bytes");
    assert_eq!(headers["x-quartet-term"], "3");
    let crc = format!("{:08x}", checksum::crc32c(&body));
    assert_eq!(headers["x-quartet-crc32c"].to_str().unwrap(), crc);
    let etag = headers["etag"].to_str().unwrap().to_owned();
    assert_eq!(etag, format!("\"7-3-{crc}\""));

    for (range, status, content_range, len) in [
        ("bytes=0-", 206, Some("bytes 0-999/1000"), 1000),
        ("bytes=990-", 206, Some("bytes 990-999/1000"), 10),
        ("bytes=10-19", 206, Some("bytes 10-19/1000"), 10),
        ("bytes=990-5000", 206, Some("bytes 990-999/1000"), 10),
        ("bytes=-5", 200, None, 1000),
        ("bytes=9-5", 200, None, 1000),
        ("lines=1-2", 200, None, 1000),
    ] {
        let headers = [("range", range), ("if-match", etag.as_str())];
        let (received, headers, part) = get(two.address, path, &headers).await;
        assert_eq!((received, part.len()), (status, len), "{range}");
        let actual_range = headers.get("content-range").map(|value| value.to_str().unwrap());
        assert_eq!(actual_range, content_range, "{range}");
    }
    let (status, headers, _) = get(two.address, path, &[("range", "bytes=1000-")]).await;
    assert_eq!((status, headers["content-range"].to_str().unwrap()), (416, "bytes */1000"));
    let (status, ..) = get(two.address, path, &[("if-match", "\"other\"")]).await;
    assert_eq!(status, 412);
}

#[tokio::test]
async fn only_small_snapshot_is_served_at_transfer_limit() {
    let mut settings = config(2);
    settings.max_snapshot_streams = 0;
    let two = Node::start_with(settings, 64).await;
    for (len, is_served) in [(100_000, false), (1_000, true)] {
        save(&two, 7, bytes(len));
        let (status, ..) = get(two.address, "/peer/v1/snapshots/1/7", &[]).await;
        assert_eq!(status == 200, is_served, "{len}");
    }
}
