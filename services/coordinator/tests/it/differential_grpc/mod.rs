//! Compares the gRPC API with that of etcd 3.7: responses, status codes and error texts.
//!
//! `ETCD_3_7` is the path of the etcd program, and `DIFFERENTIAL_SEEDS` the number of seeds.

pub(crate) mod endpoint;
mod pair;
mod watches;

use api::etcd::Blob;
use serde_json::{Value, json};

use crate::differential::generator::{Call, base64, enable_auth};
use crate::differential::seeds;
use pair::{ADDED_MEMBER, ANONYMOUS, Pair, UNKNOWN};

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn random_kv_and_lease_calls_match_etcd() {
    for seed in seeds() {
        let mut pair = Pair::start(seed).await;
        for _ in 0..1000 {
            let call = if pair.generator.rng.chance(1, 20) {
                pair.generator.inspection()
            } else {
                pair.generator.data()
            };
            pair.call(call).await;
        }
        pair.finish();
    }
}

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn random_watches_match_etcd() {
    for seed in seeds() {
        let mut pair = Pair::start(seed).await;
        for _ in 0..400 {
            let request = match pair.generator.rng.range(0..20) {
                0 | 1 => json!({ "create_request": pair.generator.watch() }),
                2 => json!({ "cancel_request": { "watch_id": pair.generator.rng.range(0..16) } }),
                _ => {
                    let call = pair.generator.data();
                    // etcd reads `prev_kv` when it sends an event, which a compaction could precede.
                    if call.0 == "kv/compaction" {
                        pair.settle_watches().await;
                    }
                    pair.call(call).await;
                    continue;
                }
            };
            // The events that are in flight when a watch is canceled depend on timing.
            pair.settle_watches().await;
            pair.watch_request(request).await;
        }
        pair.settle_watches().await;
        pair.finish();
    }
}

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn random_calls_during_alarms_match_etcd() {
    for seed in seeds() {
        let mut pair = Pair::start(seed).await;
        for _ in 0..400 {
            let generator = &mut pair.generator;
            let call = match generator.rng.range(0..12) {
                0 => generator.alarm("NOSPACE"),
                1 => generator.alarm("CORRUPT"),
                2 => generator.inspection(),
                3 | 4 => generator.administration(),
                _ => generator.data(),
            };
            // etcd treats every nested transaction as a write, which a CORRUPT alarm blocks.
            let (_, request) = &call;
            let has = |text| request.to_string().contains(text);
            if !has("request_txn") || has("request_put") || has("request_delete_range") {
                pair.call(call).await;
            }
        }
        pair.finish();
    }
}

fn login(name: &str, password: &str) -> Call {
    ("auth/authenticate", json!({ "name": name, "password": password }))
}

/// Replaces each range that ends before its start by a single key. Whether etcd permits such a range
/// depends on the shape of the tree that holds the user's permissions.
fn replace_reversed_ranges(request: &mut Value) {
    let bytes = |name| serde_json::from_value::<Blob>(request[name].clone()).unwrap().0;
    let key = bytes("key");
    let end = bytes("range_end");
    if !matches!(end[..], [] | [0]) && end <= key {
        request["range_end"] = json!("");
    }
    match request {
        Value::Object(fields) => fields.values_mut().for_each(replace_reversed_ranges),
        Value::Array(items) => items.iter_mut().for_each(replace_reversed_ranges),
        _ => {}
    }
}

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn random_calls_of_users_match_etcd() {
    for seed in seeds() {
        let mut pair = Pair::start(seed).await;
        let logins = [("root", "p"), ("u", "p"), ("v", "p"), ("u", "wrong"), ("w", "p")];
        let logins = logins.map(|(name, password)| login(name, password));
        for call in [login("root", "p")].into_iter().chain(enable_auth()).chain(logins) {
            pair.call(call).await;
        }
        for _ in 0..700 {
            let generator = &mut pair.generator;
            let users = ["root", "root", "root", "u", "u", "u", "u", "v", ANONYMOUS, UNKNOWN];
            let user = generator.rng.one_of(&users);
            let (path, mut request) = match generator.rng.range(0..12) {
                0 => generator.inspection(),
                1 => ("watch", json!({ "create_request": generator.watch() })),
                2..=4 => generator.administration(),
                _ => generator.data(),
            };
            if user != "root" {
                replace_reversed_ranges(&mut request);
            }
            let sets_password = matches!(path, "auth/user/add" | "auth/user/changepw");
            let name = request["name"].as_str().map(str::to_owned);
            let response = pair.call_as(user, (path, request)).await;
            if let Some(name) = name.filter(|_| sets_password && response["code"].is_null()) {
                pair.call_as(&name, ("lease/timetolive", json!({ "ID": 1 }))).await;
                pair.call(login(&name, "p")).await;
            }
        }
        for (user, path) in [("v", "auth/disable"), ("root", "auth/disable"), ("u", "auth/enable")]
        {
            pair.call_as(user, (path, json!({}))).await;
            pair.call_as("u", ("auth/status", json!({}))).await;
        }
        pair.finish();
    }
}

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn watch_stream_follows_compactions_and_credentials_as_in_etcd() {
    let create = || json!({ "create_request": { "key": base64("a") } });
    for change in [
        ("auth/user/changepw", json!({ "name": "u", "password": "q" })),
        ("auth/user/changepw", json!({ "name": "v", "password": "q" })),
        ("auth/user/add", json!({ "name": "w", "password": "p" })),
    ] {
        let mut pair = Pair::start(0).await;
        let perm = json!({ "permType": "READ", "key": base64("a"), "range_end": base64("z") });
        let grants = [
            ("auth/role/add", json!({ "name": "watcher" })),
            ("auth/role/grant", json!({ "name": "watcher", "perm": perm })),
        ];
        let logins = [login("root", "p"), login("u", "p")];
        for call in grants.into_iter().chain(enable_auth()).chain(logins) {
            pair.call(call).await;
        }
        pair.call_as("root", ("auth/user/grant", json!({ "user": "u", "role": "watcher" }))).await;
        pair.open_watches_as("u").await;
        for _ in 0..100 {
            pair.watch_request(create()).await;
        }
        for _ in 0..3 {
            let mut put = pair.call_as("root", ("kv/put", json!({ "key": base64("a") }))).await;
            let revision = put["header"]["revision"].take();
            pair.call_as("root", ("kv/compaction", json!({ "revision": revision }))).await;
        }
        pair.call_as("root", change).await;
        pair.watch_request(create()).await;
        pair.call_as("root", ("kv/put", json!({ "key": base64("a") }))).await;
        pair.settle_watches().await;
        pair.finish();
    }
}

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn random_lock_and_election_calls_match_etcd() {
    for seed in seeds() {
        let mut pair = Pair::start(seed).await;
        for _ in 0..200 {
            let call = pair.generator.coordination();
            if pair.call(call).await.get("leader").is_some() {
                pair.call(("election/observe", json!({ "name": base64("e") }))).await;
            }
        }
        pair.finish();
    }
}

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn lock_and_election_permissions_match_etcd() {
    let mut pair = Pair::start(0).await;
    let grants = [1, 2].map(|id| ("lease/grant", json!({ "ID": id, "TTL": 3600 })));
    let logins = [login("root", "p"), login("u", "p")];
    for call in grants.into_iter().chain(enable_auth()).chain(logins) {
        pair.call(call).await;
    }
    for _ in 0..100 {
        let user = pair.generator.rng.one_of(&["root", "u", ANONYMOUS, UNKNOWN]);
        let call = pair.generator.coordination();
        pair.call_as(user, call).await;
    }
    pair.finish();
}

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn large_revision_is_fragmented_as_in_etcd() {
    let mut pair = Pair::start(0).await;
    let all = |mut request: Value| {
        request["key"] = base64("a");
        request["range_end"] = base64("e");
        request
    };
    for (id, fragment) in [(1, true), (2, false)] {
        let create = all(json!({ "watch_id": id, "fragment": fragment, "prev_kv": true }));
        pair.watch_request(json!({ "create_request": create })).await;
    }
    for key in ["a", "b", "c", "d"] {
        let value = base64(key.repeat(700 << 10));
        pair.call(("kv/put", json!({ "key": base64(key), "value": value }))).await;
    }
    pair.call(("kv/range", all(json!({})))).await;
    pair.call(("kv/deleterange", all(json!({ "prev_kv": true })))).await;
    pair.settle_watches().await;
    pair.finish();
    assert_eq!(pair.fragmented_watches(), [[1], [1]]);
}

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn edge_cases_match_etcd() {
    let mut pair = Pair::start(0).await;
    let put = json!({ "success": [{ "request_put": { "key": base64("a") } }] });
    let nested = (0..48).fold(put, |txn, _| json!({ "success": [{ "request_txn": txn }] }));
    let compact = |revision| ("kv/compaction", json!({ "revision": revision }));
    let hash = || ("maintenance/hashkv", json!({ "revision": 1 }));
    let sized = |bytes| ("kv/put", json!({ "key": base64("a"), "value": base64(vec![0; bytes]) }));
    let calls = [hash(), compact(-1), compact(0), hash(), compact(0), compact(1), compact(0)];
    let more = [
        ("kv/txn", nested),
        ("kv/txn", json!({})),
        ("kv/range with any sort target", json!({ "key": base64("a"), "lease": 5 })),
        sized(1_500_000),
        sized(1_600_000),
        ("maintenance/defragment", json!({})),
        ("lease/grant", json!({ "ID": 8, "TTL": 0 })),
        ("lease/grant", json!({ "ID": 9, "TTL": -1 })),
    ];
    for call in calls.into_iter().chain(more) {
        pair.call(call).await;
    }
    pair.finish();
}

#[tokio::test]
#[ignore = "needs etcd 3.7: scripts/test-etcd"]
async fn membership_changes_match_etcd() {
    let mut pair = Pair::start(0).await;
    // No member starts at these addresses.
    let [first, second] = [(); 2].map(|()| format!("http://{}", testkit::free_address()));
    let add = |url: &str| ("cluster/member/add", json!({ "peerURLs": [url], "isLearner": true }));
    let update = |id: Value| ("cluster/member/update", json!({ "ID": id, "peerURLs": [second] }));
    for call in [
        add("not a URL"),
        ("cluster/member/add", json!({})),
        add(&first),
        // etcd derives the member ID from the URLs and the current second, so the URLs must differ.
        ("cluster/member/add", json!({ "peerURLs": [first, second], "isLearner": true })),
        ("cluster/member/promote", json!({ "ID": ADDED_MEMBER })),
        update(json!(1)),
        update(json!(ADDED_MEMBER)),
        ("cluster/member/list", json!({})),
        ("cluster/member/remove", json!({ "ID": ADDED_MEMBER })),
        ("cluster/member/remove", json!({ "ID": ADDED_MEMBER })),
        ("cluster/member/list", json!({ "linearizable": true })),
    ] {
        pair.call(call).await;
    }
    pair.finish();
}
