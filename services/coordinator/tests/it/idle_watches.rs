//! Watches and lock waiters whose keys do not change: writes do not wake them, and they stay correct.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coordinator::Config;
use serde_json::{Value, json};
use testkit::eventually;

use crate::server::Server;
use crate::stream::StreamReader;

pub(crate) const WAKEUPS: &str = "coordinator_watch_wakeups_total";

fn create(key: &str, range_end: &str) -> Value {
    json!({ "key": STANDARD.encode(key), "range_end": STANDARD.encode(range_end) })
}

/// Opens an etcd stream and waits until its watches, whose IDs count from 0, are created.
async fn open_stream(server: &Server, watches: Vec<Value>) -> StreamReader {
    let requests = watches.iter().map(|watch| json!({ "create_request": watch }).to_string());
    let request = server.request("POST", "/v3/watch").body(requests.collect::<String>());
    let mut stream = StreamReader::open(request).await;
    for _ in &watches {
        let message = stream.message().await;
        assert_eq!((&message["created"], &message["canceled"]), (&json!(true), &Value::Null));
    }
    stream
}

async fn open_sse(server: &Server, query: &str) -> StreamReader {
    let mut watch = StreamReader::open(server.request("GET", &format!("/v1/watch?{query}"))).await;
    assert_eq!(watch.event().await.name, "bookmark");
    watch
}

/// Returns the revision of the put.
async fn put(server: &Server, key: &str) -> u64 {
    server.put(&format!("/v1/kv/{key}"), "v").await.json()["revision"].as_u64().unwrap()
}

/// Writes keys that only one watch matches, and returns the number of wakeups that this causes.
async fn wakeups_by_writes(server: &Server, prefix: &str, writes: u64) -> u64 {
    let mut witness = open_sse(server, &format!("prefix={prefix}")).await;
    // A watch that parks during a publication is woken once, so the first writes do not count.
    let mut before = 0;
    for number in 0..writes + 2 {
        if number == 2 {
            before = server.metric(WAKEUPS).await;
        }
        let revision = put(server, &format!("{prefix}{number}")).await;
        assert_eq!(witness.change().await.id, Some(revision));
    }
    server.metric(WAKEUPS).await - before
}

/// Returns the watch ID and the key of the only event in the next message.
async fn next_event(stream: &mut StreamReader) -> (usize, String) {
    let message = stream.message().await;
    let id = message.get("watch_id").map_or(0, |id| id.as_str().unwrap().parse().unwrap());
    let [event] = &message["events"].as_array().unwrap()[..] else { panic!("{message}") };
    let key = STANDARD.decode(event["kv"]["key"].as_str().unwrap()).unwrap();
    (id, String::from_utf8(key).unwrap())
}

#[tokio::test]
async fn write_wakes_only_watches_of_its_key() {
    let server = Server::start().await;
    let mut watches = Vec::new();
    for number in 0..300 {
        let key = format!("idle/{number:03}");
        watches.push(create(&key, ""));
        watches.push(create(&format!("{key}/"), &format!("{key}0")));
        watches.push(create(&key, &format!("idle/{:03}", number + 2)));
    }
    let mut stream = open_stream(&server, watches).await;
    let mut sse = Vec::new();
    for number in 0..50 {
        sse.push(open_sse(&server, &format!("prefix=idle/{number:03}/")).await);
    }
    let wakeups = wakeups_by_writes(&server, "busy/", 10).await;
    assert!((1..=30).contains(&wakeups), "{wakeups} wakeups");

    for (key, expected) in [("idle/007/a", [20, 22, 23]), ("idle/200", [599, 600, 602])] {
        put(&server, key).await;
        let mut events = Vec::new();
        for _ in expected {
            events.push(next_event(&mut stream).await);
        }
        events.sort();
        assert_eq!(events, expected.map(|id| (id, key.to_owned())));
    }
    assert_eq!(sse[7].change().await.data["key"], "idle/007/a");
}

#[tokio::test]
async fn idle_watches_outlast_compactions_of_history_that_they_never_read() {
    let server = Server::start().await;
    let mut stream = open_stream(&server, vec![create("idle", "")]).await;
    let mut sse = open_sse(&server, "key=idle").await;
    put(&server, "other").await;
    let revision = put(&server, "other").await;
    assert_eq!(server.post("/v1/compact", json!({ "revision": revision })).await.status, 200);
    // The first bookmark at this revision comes after the member has released the old history.
    let bookmark = sse.event().await;
    assert_eq!((bookmark.name.as_str(), bookmark.id), ("bookmark", Some(revision)));

    let revision = put(&server, "idle").await;
    let last = put(&server, "other").await;
    assert_eq!(server.post("/v1/compact", json!({ "revision": last })).await.status, 200);
    assert_eq!(next_event(&mut stream).await, (0, "idle".to_owned()));
    let event = sse.change().await;
    assert_eq!((event.name.as_str(), event.id), ("put", Some(revision)));
}

#[tokio::test]
async fn progress_notification_of_idle_watch_has_current_revision() {
    let settings = json!({ "watch_progress_interval_ms": 100 });
    let server = Server::start_with_extensions(Config::default(), &settings).await;
    let mut watch = create("idle", "");
    watch["progress_notify"] = json!(true);
    let mut stream = open_stream(&server, vec![watch]).await;
    put(&server, "other").await;
    let revision = put(&server, "other").await.to_string();
    eventually("a notification has the revision of the last write", async || {
        let message: Value = serde_json::from_str(&stream.next().await).unwrap();
        message["result"]["header"]["revision"] == revision.as_str()
    })
    .await;
}

#[tokio::test]
async fn watches_that_start_during_writes_receive_every_change_of_their_key_in_order() {
    const KEYS: u64 = 8;
    const WRITES_PER_KEY: u64 = 25;
    let server = &Server::start().await;
    let write = async |key: u64| {
        let mut revisions = Vec::new();
        for _ in 0..WRITES_PER_KEY {
            revisions.push(put(server, &key.to_string()).await);
        }
        revisions
    };
    let watch = async |key: u64| {
        let path = format!("/v1/watch?key={key}&from_revision=1");
        let mut watch = StreamReader::open(server.request("GET", &path)).await;
        let mut revisions = Vec::new();
        for _ in 0..WRITES_PER_KEY {
            revisions.push(watch.change().await.id.unwrap());
        }
        revisions
    };
    let (written, received) = tokio::join!(
        futures_util::future::join_all((0..KEYS).map(write)),
        futures_util::future::join_all((0..KEYS).map(watch)),
    );
    assert_eq!(received, written);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn write_wakes_no_lock_waiter_until_its_predecessor_leaves() {
    const WAITERS: usize = 20;
    let server = Server::start().await;
    let holder = server.post("/v1/locks/l", json!({})).await.json();
    let mut waiters = tokio::task::JoinSet::new();
    for _ in 0..WAITERS {
        waiters.spawn(server.request("POST", "/v1/locks/l").body(r#"{"wait_seconds":60}"#).send());
    }
    eventually("all clients wait", async || {
        server.metric("coordinator_places_waiting").await == WAITERS as u64
    })
    .await;
    let wakeups = wakeups_by_writes(&server, "busy/", 10).await;
    assert!((1..=30).contains(&wakeups), "{wakeups} wakeups");

    let unlock = format!("/v1/locks/l?lease={}", holder["lease"].as_str().unwrap());
    assert_eq!(server.call("DELETE", &unlock, "").await.status, 200);
    assert_eq!(waiters.join_next().await.unwrap().unwrap().unwrap().status(), 200);
    assert_eq!(server.metric("coordinator_places_waiting").await, WAITERS as u64 - 1);
}
