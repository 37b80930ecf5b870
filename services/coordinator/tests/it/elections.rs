//! Leader elections in the native and etcd-compatible APIs.

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::server::{Response, Server};
use crate::stream::StreamReader;

async fn campaign(server: &Server, request: Value) -> Response {
    server.post("/v1/elections/e/campaign", request).await
}

async fn resign(server: &Server, lease: &Value) -> Response {
    server.post("/v1/elections/e/resign", json!({ "lease": lease })).await
}

/// Starts a campaign in the background and waits until it is in the wait queue.
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn enqueue_candidate(
    server: &Server,
    calls: &mut JoinSet<Value>,
    path: &str,
    request: Value,
) {
    let before = candidates(&server.get("/v1/elections/e").await);
    let call = server.request("POST", path).body(request.to_string());
    calls.spawn(async move { call.send().await.unwrap().json().await.unwrap() });
    server.until("/v1/elections/e", |response| candidates(response) == before + 1).await;
}

fn candidates(response: &Response) -> usize {
    response.json()["candidates"].as_array().unwrap().len()
}

#[tokio::test]
async fn observer_sees_each_leader_with_increasing_fencing_token() {
    let server = Server::start().await;
    let mut events = StreamReader::open(server.request("GET", "/v1/elections/e/observe")).await;
    let vacant = events.event().await;
    assert_eq!((&vacant.name[..], vacant.data), ("vacant", json!({ "name": "e", "revision": 1 })));
    let one = campaign(&server, json!({ "value": "one", "ttl_seconds": 60 })).await;
    assert_eq!(one.status, 200, "{}", one.text());
    let one = one.json();
    let leader = events.event().await;
    assert_eq!((&leader.name[..], &leader.data), ("leader", &one));
    assert_eq!((&one["fencing_token"], &one["value"]), (&json!(2), &json!("one")));
    let rejected = campaign(&server, json!({ "value": "two" })).await;
    rejected.assert_problem(409, "held");
    assert_eq!(rejected.json()["holder"], "one");

    let mut calls = JoinSet::new();
    let two = json!({ "value": "two", "wait_seconds": 60 });
    enqueue_candidate(&server, &mut calls, "/v1/elections/e/campaign", two).await;
    let view = server.get("/v1/elections/e").await.json();
    assert_eq!((&view["leader"], &view["candidates"][0]["value"]), (&one, &json!("two")));
    // A second campaign with the leader's lease keeps the leadership and publishes the new value.
    let again = json!({ "value": "one!", "lease": one["lease"] });
    assert_eq!(campaign(&server, again).await.json()["fencing_token"], 2);
    assert_eq!(events.event().await.data["value"], "one!");
    assert_eq!(resign(&server, &one["lease"]).await.status, 200);
    let two = calls.join_next().await.unwrap().unwrap();
    let leader = events.event().await.data;
    assert_eq!(
        (&leader["value"], &leader["fencing_token"]),
        (&json!("two"), &two["fencing_token"])
    );
    assert!(one["fencing_token"].as_u64() < two["fencing_token"].as_u64());
    assert_eq!(resign(&server, &two["lease"]).await.status, 200);
    assert_eq!(events.event().await.name, "vacant");
    resign(&server, &two["lease"]).await.assert_problem(404, "lock-not-found");
    assert_eq!(server.get("/v1/elections/e").await.json()["leader"], Value::Null);
}

#[tokio::test]
async fn etcd_and_native_candidates_share_election() {
    let server = Server::start().await;
    let mut messages = StreamReader::open(
        server.request("POST", "/v3/election/observe").body(r#"{"name":"ZQ=="}"#),
    )
    .await;
    let none = server.post("/v3/election/leader", json!({ "name": "ZQ==" })).await;
    assert_eq!((none.status, &none.json()["message"]), (400, &json!("election: no leader")));
    server.post("/v3/lease/grant", json!({ "TTL": 60, "ID": 100 })).await;
    let request = json!({ "name": "ZQ==", "lease": "100", "value": "djE=" });
    let won = server.post("/v3/election/campaign", request.clone()).await.json();
    let leader = json!({ "name": "ZQ==", "key": "ZS82NA==", "rev": "2", "lease": "100" });
    assert_eq!((&won["leader"], &won["header"]["revision"]), (&leader, &json!("2")));
    let observed = messages.message().await;
    assert_eq!(
        (&observed["kv"]["value"], &observed["kv"]["create_revision"]),
        (&json!("djE="), &json!("2"))
    );

    // A second campaign by the leader acts as a proclaim. Its header has the revision before the
    // update.
    let again = json!({ "name": "ZQ==", "lease": "100", "value": "djI=" });
    let again = server.post("/v3/election/campaign", again).await.json();
    assert_eq!((&again["leader"], &again["header"]["revision"]), (&leader, &json!("2")));
    assert_eq!(messages.message().await["kv"]["value"], json!("djI="));
    let proclaim = json!({ "leader": leader, "value": "djM=" });
    let proclaimed = server.post("/v3/election/proclaim", proclaim).await.json();
    assert_eq!(proclaimed["header"]["revision"], json!("4"));
    assert_eq!(messages.message().await["kv"]["value"], json!("djM="));
    let mut stale = leader.clone();
    stale["rev"] = json!("1");
    let rejected = server.post("/v3/election/proclaim", json!({ "leader": stale })).await;
    assert_eq!((rejected.status, &rejected.json()["code"]), (400, &json!(2)));
    assert_eq!(rejected.json()["message"], "election: not leader");
    assert_eq!(server.post("/v3/election/resign", json!({ "leader": stale })).await.status, 200);

    // A native candidate queues behind the etcd leader, and etcd observers see it win.
    let mut calls = JoinSet::new();
    let native = json!({ "value": "n", "wait_seconds": 60 });
    enqueue_candidate(&server, &mut calls, "/v1/elections/e/campaign", native).await;
    let etcd_candidate = json!({ "name": "ZQ==", "value": "dzI=" });
    enqueue_candidate(&server, &mut calls, "/v3/election/campaign", etcd_candidate).await;
    server.post("/v3/election/resign", json!({ "leader": leader })).await;
    let native = calls.join_next().await.unwrap().unwrap();
    assert_eq!(native["value"], "n");
    assert_eq!(messages.message().await["kv"]["value"], json!("bg=="));
    resign(&server, &native["lease"]).await;
    let last = calls.join_next().await.unwrap().unwrap();
    assert_eq!(messages.message().await["kv"]["value"], json!("dzI="));
    let view = server.get("/v1/elections/e").await.json();
    assert_eq!(
        view["leader"]["fencing_token"].to_string(),
        last["leader"]["rev"].as_str().unwrap()
    );
    for path in ["/v3/election/proclaim", "/v3/election/resign"] {
        let missing = server.post(path, json!({})).await;
        assert_eq!((missing.status, &missing.json()["code"]), (400, &json!(2)));
        assert_eq!(missing.json()["message"], "\"leader\" field must be provided");
    }
}

#[tokio::test]
async fn observer_sees_every_leader_in_order_during_rapid_changes() {
    let server = Server::start().await;
    let mut events = StreamReader::open(server.request("GET", "/v1/elections/e/observe")).await;
    assert_eq!(events.event().await.name, "vacant");
    let mut tokens = Vec::new();
    for at in 0..20 {
        let won = campaign(&server, json!({ "value": format!("c-{at}") })).await.json();
        tokens.push(won["fencing_token"].clone());
        resign(&server, &won["lease"]).await;
    }
    for token in &tokens {
        let leader = events.event().await;
        assert_eq!((&leader.name[..], &leader.data["fencing_token"]), ("leader", token));
        assert_eq!(events.event().await.name, "vacant");
    }
}

#[tokio::test]
async fn invalid_campaign_is_rejected() {
    let server = Server::start().await;
    for request in [
        json!({ "wait_seconds": 61 }),
        json!({ "value": { "base64": "!" } }),
        json!({ "ttl_seconds": 5, "lease": "7" }),
    ] {
        campaign(&server, request).await.assert_problem(400, "invalid-request");
    }
    campaign(&server, json!({ "value": 7 })).await.assert_problem(400, "invalid-json");
    campaign(&server, json!({ "lease": "7" })).await.assert_problem(404, "lease-not-found");
    server.post("/v1/elections/e/resign", json!({})).await.assert_problem(400, "invalid-json");
    server.post("/v1/elections/e", json!({})).await.assert_problem(405, "method-not-allowed");
}
