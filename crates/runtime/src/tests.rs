use std::future::pending;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use futures_util::FutureExt as _;
use hyper::rt::Executor as _;
use tokio::sync::{OnceCell, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::*;

fn node() -> (Owner, TaskTracker, CancellationToken) {
    let tasks = TaskTracker::new();
    let stop = CancellationToken::new();
    tasks.close();
    (Owner::new(tasks.clone(), stop.clone()), tasks, stop)
}

async fn panic_in_blocking_work() {
    let outcome = spawn_blocking::<()>("read", || panic!("injected")).await;
    assert!(outcome.unwrap_err().is_panic());
}

#[tokio::test]
async fn panic_of_essential_work_fails_owner_and_names_the_work() {
    type Start = fn(&TaskTracker);
    let cases: [(&str, Start); 4] = [
        ("driver", |tasks| drop(tasks.spawn_essential("driver", async { panic!("injected") }))),
        ("read", |tasks| drop(tasks.spawn_essential("driver", panic_in_blocking_work()))),
        ("writer", |_| drop(spawn_thread("writer", || panic!("injected")).unwrap())),
        ("snapshot", |_| spawn_low_priority("snapshot", || panic!("injected")).unwrap()),
    ];
    for (name, start) in cases {
        let (owner, tasks, _) = node();
        owner.scope(async { start(&tasks) }).await;
        assert_eq!(owner.failed().await, format!("the task `{name}` panicked: injected"));
    }
}

#[tokio::test]
async fn panic_of_request_or_its_subtask_does_not_fail_owner() {
    let (owner, tasks, _) = node();
    let requests = async {
        let panicking = tasks.spawn_for_request("request", async { panic!("injected") });
        assert!(panicking.await.unwrap_err().is_panic());
        tasks.spawn_for_request("request", panic_in_blocking_work()).await.unwrap();
        Executor::SERVER.execute(async { panic!("injected") });
    };
    owner.scope(requests).await;
    tasks.wait().await;
    assert_eq!(owner.failure(), None);
}

#[tokio::test]
async fn essential_task_that_a_request_started_fails_owner() {
    let (owner, tasks, _) = node();
    let tracker = tasks.clone();
    let request =
        async move { drop(tracker.spawn_essential("batcher", async { panic!("injected") })) };
    owner.scope(async { drop(tasks.spawn_for_request("request", request)) }).await;
    assert_eq!(owner.failed().await, "the task `batcher` panicked: injected");
}

#[tokio::test]
async fn shutdown_waits_for_blocking_work_of_cancelled_task_and_for_its_output() {
    let (owner, tasks, stop) = node();
    let log = Arc::new(());
    let output = log.clone();
    let (release, released) = sync_channel(1);
    let (started, has_started) = oneshot::channel();
    let read = move || {
        started.send(()).unwrap();
        released.recv().unwrap();
        output
    };
    let start = async {
        Executor::CLIENT.execute(pending());
        let reading = async { drop(spawn_blocking("read", read).await) };
        [tasks.spawn_until("reader", stop.clone(), reading)]
    };
    let [reader] = owner.scope(start).await;
    has_started.await.unwrap();
    assert_eq!(owner.running(), ["http2_client", "read", "reader"]);

    stop.cancel();
    reader.await.unwrap();
    assert!(tasks.wait().now_or_never().is_none());
    release.send(()).unwrap();
    tasks.wait().await;
    assert_eq!((Arc::strong_count(&log), owner.running()), (1, vec![]));
}

#[tokio::test]
async fn subtask_continues_without_its_caller_unless_it_aborts_on_drop() {
    let (owner, tasks, _) = node();
    let shared = Arc::new(OnceCell::new());
    let cell = shared.clone();
    let start = async {
        drop(spawn("initialize", async move { cell.set(7) }));
        drop(spawn("probe", pending::<()>()).abort_on_drop());
    };
    owner.scope(start).await;
    tasks.wait().await;
    assert_eq!(shared.get(), Some(&7));
}

#[tokio::test]
async fn work_outside_a_node_returns_its_output() {
    assert_eq!(spawn("task", async { 1 }).await.unwrap(), 1);
    assert_eq!(spawn_blocking("read", || "done".to_owned()).await.unwrap(), "done");
}
