//! Locks, elections, registrations and watches against a real coordinator.

use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use client::CancellationToken;
use client::coordinator::{Change, Condition, Coordinator, PrefixWatch, SnapshotCause};
use testkit::{Link, eventually};

use super::with_timeout;
use crate::process::Service;

async fn start() -> (Service, Coordinator) {
    let service = Service::start("coordinator", &[]).await;
    let coordinator = Coordinator::new(service.client());
    (service, coordinator)
}

#[tokio::test]
async fn lock_is_renewed_and_signals_partition_before_successor_acquires() {
    let (service, coordinator) = start().await;
    let (relay, client) = service.relayed().await;
    let guard = Coordinator::new(client).mutex("job").ttl_seconds(4).acquire().await.unwrap();
    // The wait exceeds the TTL.
    let impatient = coordinator.mutex("job").wait(Duration::from_secs(5));
    assert_eq!(&*impatient.acquire().await.unwrap_err().code, "held");
    assert!(!guard.is_lost());

    relay.set(Link::Paused);
    let patient = coordinator.mutex("job");
    let successor = async {
        let successor = patient.acquire().await.unwrap();
        assert!(guard.is_lost());
        successor
    };
    let both = async { tokio::join!(successor, guard.lost()) };
    let (successor, cause) = with_timeout("the lock changes hands", Box::pin(both)).await;
    assert!(cause.detail.contains("cannot renew"), "{cause}");
    assert!(successor.fencing_token() > guard.fencing_token());

    relay.set(Link::Open);
    drop(successor);
    let is_free = async || coordinator.lock_state("job").await.unwrap().holder.is_none();
    eventually("the dropped guard releases the lock", is_free).await;
}

#[tokio::test]
async fn singleton_job_restarts_with_higher_token_after_each_loss() {
    let (_service, coordinator) = start().await;
    let stop = CancellationToken::new();
    let tokens = Mutex::new(Vec::new());
    let candidate = coordinator.candidate("cron", "node-1").ttl_seconds(4);
    let run = candidate.run(&stop, async |token| {
        tokens.lock().unwrap().push(token);
        std::future::pending().await
    });
    let started = async |count: usize| {
        eventually("the job starts", async || tokens.lock().unwrap().len() >= count).await;
    };
    let scenario = async {
        started(1).await;
        let leader = coordinator.election("cron").await.unwrap().leader.unwrap();
        assert_eq!(leader.value, "node-1".into());
        coordinator.revoke(leader.lease).await.unwrap();
        started(2).await;
        // The lease survives this.
        coordinator.delete_prefix(b"cron/").await.unwrap();
        started(3).await;
        stop.cancel();
    };
    tokio::join!(run, Box::pin(scenario)).0.unwrap();
    assert!(tokens.lock().unwrap().is_sorted_by(|earlier, later| earlier < later));
    assert_eq!(coordinator.election("cron").await.unwrap().leader, None);
}

async fn next_snapshot(watch: &mut PrefixWatch) -> (usize, SnapshotCause) {
    match with_timeout("a snapshot", watch.next()).await.unwrap() {
        Change::Snapshot { keys, cause, .. } => (keys.len(), cause),
        change => panic!("expected a snapshot: {change:?}"),
    }
}

#[tokio::test]
async fn prefix_watch_resumes_and_reports_compaction() {
    let (service, coordinator) = start().await;
    let (relay, client) = service.relayed().await;
    let put = async |key: &[u8]| coordinator.put(key, "v", None, Condition::None).await.unwrap();
    put(b"app/a").await;
    let mut watch = Coordinator::new(client).follow(b"app/");
    assert_eq!(next_snapshot(&mut watch).await, (1, SnapshotCause::Initial));
    for key in ["app/b", "app/c"] {
        relay.set(Link::Cut);
        put(key.as_bytes()).await;
        relay.set(Link::Open);
        let change = with_timeout("a change", watch.next()).await.unwrap();
        assert!(matches!(&change, Change::Put(event) if event.key == key.into()), "{change:?}");
    }
    relay.set(Link::Cut);
    put(b"app/d").await;
    coordinator.compact(put(b"app/e").await.revision).await.unwrap();
    relay.set(Link::Open);
    assert_eq!(next_snapshot(&mut watch).await, (5, SnapshotCause::HistoryLost));
}

#[tokio::test]
async fn registration_and_watch_recover_from_restore() {
    let (mut service, direct) = start().await;
    let (relay, client) = service.relayed().await;
    let coordinator = Coordinator::new(client);
    let has_port = async |coordinator: &Coordinator, port: u16| {
        let found = coordinator.service("shop", None).await;
        found.is_ok_and(|found| found.instances.iter().any(|instance| instance.port == port))
    };
    // The backup has an older registration under the same name.
    let old = direct.registration("shop", "one", "10.0.0.1", 80).ttl_seconds(600);
    let old = old.start().await.unwrap();
    let backup = direct.requests().snapshot(false).send().await.unwrap();
    old.deregister().await.unwrap();
    assert!(!has_port(&direct, 80).await);

    let stop = CancellationToken::new();
    let run = coordinator.registration("shop", "one", "10.0.0.1", 81).ttl_seconds(3).run(&stop);
    let dir = tempfile::tempdir().unwrap();
    let scenario = async {
        eventually("it registers", async || has_port(&direct, 81).await).await;
        direct.deregister("shop", "one").await.unwrap();
        eventually("it registers again", async || has_port(&direct, 81).await).await;
        direct.put(b"app/undone", "v", None, Condition::None).await.unwrap();
        let mut watch = coordinator.follow(b"app/");
        assert_eq!(next_snapshot(&mut watch).await, (1, SnapshotCause::Initial));

        service.0.kill().await;
        std::fs::write(dir.path().join("backup"), &backup.reply().body).unwrap();
        let mut restore = Command::new(testkit::binary("quartet-coordinator"));
        restore.args(["restore", "--from", "backup", "--data-dir", "data"]).current_dir(&dir);
        assert!(restore.output().unwrap().status.success());
        let data = dir.path().join("data").display().to_string();
        let restored = Service::start("coordinator", &[("QUARTET_DATA_DIR", data)]).await;
        relay.point_to(Some(&restored.0.url()));
        assert_eq!(next_snapshot(&mut watch).await, (0, SnapshotCause::HistoryLost));
        eventually("it replaces the old one", async || has_port(&coordinator, 81).await).await;
        stop.cancel();
        restored
    };
    let (result, _restored) = tokio::join!(run, Box::pin(scenario));
    result.unwrap();
    assert!(!has_port(&coordinator, 81).await);
}
