//! `--force-new-cluster` in a sharded store.

use replica::Failover;
use serde_json::json;
use testkit::eventually;

use crate::slots::{move_slots, owner_of, settled, start};
use crate::support::{http, send, send_expiring};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivor_that_has_missed_slot_move_yields_those_slots() {
    let [mut a, mut b] = start(3, Failover::Static).await;
    let keys: Vec<_> = (0..8).map(|number| format!("{number}/key")).collect();
    for key in &keys {
        assert_eq!(a.put(0, key, "old").await.status, 200);
    }
    a.converged().await;
    a.kill(2).await;
    assert_eq!(move_slots(&a, json!({"rebalance": true})).await.status, 200);
    settled([&a, &b], [512, 512]).await;
    let mut expected = Vec::new();
    for key in &keys {
        let has_moved = owner_of(&b, key).await == "b";
        if has_moved {
            assert_eq!(b.put(0, key, "new").await.status, 200);
        }
        expected.push(if has_moved { "new" } else { "old" });
    }
    assert!(expected.contains(&"old") && expected.contains(&"new"), "{expected:?}");
    a.kill(0).await;
    a.kill(1).await;
    b.kill(0).await;

    a.run_forced(2).await.unwrap();
    for key in &keys {
        let read = send_expiring(http().get(a.url(2, &format!("/v1/kv/{key}")))).await;
        assert!(read.status.is_server_error(), "the slots are not compared yet: {read:?}");
    }
    b.run(0).await;
    a.ready(2).await;
    for (key, expected) in keys.iter().zip(expected) {
        let url = a.url(2, &format!("/v1/kv/{key}"));
        assert_eq!(send(http().get(url)).await.text(), expected, "{key}");
        assert_eq!(a.put(2, key, "after").await.status, 200);
        assert_eq!(send(http().get(b.url(1, &format!("/v1/kv/{key}")))).await.text(), "after");
    }
    eventually("the outdated keys are deleted", async || {
        let table = send(http().get(a.url(2, "/v1/slots"))).await.json();
        table["groups"][0]["count"] == 512 && table["groups"][0]["clearing"] == 0
    })
    .await;
}
