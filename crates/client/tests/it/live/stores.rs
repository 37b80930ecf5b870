//! Read-modify-write and paging in both stores.

use api::replica::BatchRequest;
use client::coordinator::{Condition, Coordinator, GetOptions};
use client::replica::{ReadOptions, Replica, WriteOptions};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};

use crate::process::Service;

/// More keys than a default page of either store, with characters that a cursor must escape.
fn keys() -> Vec<String> {
    (0..250).map(|number| format!("k/a+b %41&é{number:04}")).collect()
}

fn is_send<T: Send>(future: T) -> T {
    future
}

#[tokio::test]
async fn coordinator_update_is_atomic_and_scan_is_one_snapshot() {
    let service = Service::start("coordinator", &[]).await;
    let coordinator = Coordinator::new(service.client());
    let lease = coordinator.grant(600).await.unwrap().id;
    coordinator.put(b"n", "0", Some(lease), Condition::None).await.unwrap();
    let updates = (0..8).map(|_| is_send(coordinator.update_json(b"n", |n: &mut u32| *n += 1)));
    try_join_all(updates).await.unwrap();
    assert_eq!(coordinator.update_json(b"n", |_: &mut u32| ()).await.unwrap(), 8);
    let stored = coordinator.get_meta(b"n", GetOptions::default()).await.unwrap().unwrap();
    assert_eq!((stored.version, stored.lease), (9, Some(lease)));
    let error = coordinator.update_json(b"n", |_: &mut String| ()).await.unwrap_err();
    assert!(error.detail.contains("`n`"), "{error}");

    for chunk in keys().chunks(100) {
        let puts: Vec<Value> =
            chunk.iter().map(|key| json!({"put": {"key": key, "value": ""}})).collect();
        coordinator.requests().txn_json(&json!({ "then": puts })).send().await.unwrap();
    }
    let mut scan = coordinator.scan(b"k/").map_ok(|found| found.key);
    let mut found = vec![scan.next().await.unwrap().unwrap()];
    coordinator.delete_prefix(b"k/").await.unwrap();
    found.extend(scan.try_collect::<Vec<_>>().await.unwrap());
    assert_eq!(found, keys().iter().map(|key| key.as_str().into()).collect::<Vec<_>>());
}

#[tokio::test]
async fn replica_update_is_atomic_and_scan_crosses_pages() {
    let service = Service::start("replica", &[]).await;
    let replica = Replica::new(service.client());
    let updates = (0..8).map(|_| is_send(replica.update_json(b"n", |n: &mut u32| *n += 1)));
    try_join_all(updates).await.unwrap();
    let stored = replica.get(b"n", &ReadOptions::strong()).await.unwrap().unwrap();
    assert_eq!(
        (&stored.value[..], stored.content_type.as_deref()),
        (&b"8"[..], Some("application/json"))
    );

    let content_type = Some("text/plain".to_owned());
    let options = WriteOptions { ttl_seconds: Some(600), content_type, ..WriteOptions::default() };
    replica.put(b"text", "a", &options).await.unwrap();
    let append = |old: Option<&[u8]>| Ok::<_, client::Error>([old.unwrap(), b"b"].concat().into());
    assert_eq!(replica.update(b"text", append).await.unwrap(), "ab");
    let response = replica.requests().get(b"text").send().await.unwrap();
    assert_eq!(response.reply().header("content-type"), Some("text/plain"));
    assert!(response.reply().header(api::replica::TTL_HEADER).is_some());

    for chunk in keys().chunks(100) {
        let put = |key: &String| json!({"op": "put", "key": client::http::encode_key(key.as_bytes()), "value": "v"});
        let batch = json!({"operations": chunk.iter().map(put).collect::<Vec<_>>()});
        replica
            .batch(&serde_json::from_value::<BatchRequest>(batch).unwrap(), None, None)
            .await
            .unwrap();
    }
    let scan = replica.scan(b"k/", &ReadOptions::strong());
    let found =
        scan.map_ok(|item| String::from_utf8(client::replica::decode_key(&item.key)).unwrap());
    assert_eq!(found.try_collect::<Vec<_>>().await.unwrap(), keys());
}
