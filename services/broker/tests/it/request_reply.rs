//! Questions through a queue: asked, answered, late, repeated.

use broker::Config;
use reqwest::{Method, Response};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::cluster_fixture::Trio;
use crate::server::{Broker, problem, read};

const ASK: &str = "/v1/queues/q/requests";
const NDJSON: (&str, &str) = ("content-type", "application/x-ndjson");

/// Receives one message and answers it.
async fn answer(broker: &Broker, data: Value) -> Value {
    let taken = broker.take("/v1/queues/q/receive", 1, 20.0).await;
    let ack_id = &taken[0]["ack_id"];
    let attributes = json!({ "by": "w" });
    let reply = json!({ "ack_id": ack_id, "data": data, "attributes": attributes });
    let replied = broker.post("/v1/queues/q/replies", reply).await;
    assert_eq!(replied["correlation_id"], taken[0]["attributes"]["correlation-id"]);
    replied
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_question_is_answered_by_who_receives_it() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    for number in 0..3 {
        let body = number.to_string();
        let ask = broker.raw(ASK, &[("x-attr-kind", "sum")], &body);
        let (asked, replied) = tokio::join!(ask, answer(&broker, json!({ "sum": number })));
        assert_eq!(replied["result"], "ok");
        let asked = read(asked).await;
        assert_eq!(asked["reply"]["data"], json!({ "sum": number }));
        assert_eq!(asked["reply"]["attributes"]["by"], "w");
    }
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["messages"], 0);
    broker.until("/v1/queues/quartet.replies", |queue| queue["stats"]["messages"] == 0).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_wait_side_by_side_and_each_gets_its_own() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let asking = (0..40).map(|number: u32| {
        let broker = &broker;
        async move {
            let body = number.to_string();
            let asked = read(broker.raw(ASK, &[], &body).await).await;
            assert_eq!(asked["reply"]["data"], format!("re {number}"));
        }
    });
    let answering = async {
        for _ in 0..40 {
            let taken = broker.take("/v1/queues/q/receive", 1, 20.0).await;
            let data = format!("re {}", taken[0]["data"].as_str().unwrap());
            let reply = json!({ "ack_id": taken[0]["ack_id"], "data": data });
            assert_eq!(broker.post("/v1/queues/q/replies", reply).await["result"], "ok");
        }
    };
    tokio::join!(futures_util::future::join_all(asking), answering);
    broker.stop().await;
}

#[tokio::test]
async fn an_answer_that_comes_late_is_found_where_it_was_said_to_be() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let headers = [("idempotency-key", "a key/1")];
    let path = format!("{ASK}?wait_seconds=0");
    let first = broker.raw(&path, &headers, "x").await;
    assert_eq!(first.status(), 202);
    let location = first.headers()["location"].to_str().unwrap().to_owned();
    assert_eq!(read(first).await, json!({ "correlation_id": "a key/1" }));
    assert_eq!(broker.get(&location).await["messages"], json!([]));
    let waiting = format!("{location}&wait_seconds=20");
    let (found, _) = tokio::join!(broker.get(&waiting), answer(&broker, json!("late")));
    assert_eq!(found["messages"][0]["data"], "late");
    assert_eq!(broker.get(&location).await["messages"][0]["data"], "late");
    // A repeat asks nobody and has the same answer.
    let again = read(broker.raw(&path, &headers, "x").await).await;
    assert_eq!(again["reply"]["data"], "late");
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["sent"], 1);
    broker.stop().await;
}

#[tokio::test]
async fn only_who_holds_a_question_answers_it_and_a_question_expires() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.send("q", &["no question"]).await;
    let taken = broker.take("/v1/queues/q/receive", 1, 5.0).await;
    let reply = json!({ "ack_id": taken[0]["ack_id"], "data": 1 });
    problem(
        broker
            .raw(
                "/v1/queues/q/replies",
                &[("content-type", "application/json")],
                &reply.to_string(),
            )
            .await,
        400,
    )
    .await;
    broker.settle("/v1/queues/q/ack", &taken, json!({})).await;
    let reply = broker.post("/v1/queues/q/replies", reply).await;
    assert_eq!(reply["result"], "unknown");
    let reply = broker.post("/v1/queues/q/replies", json!({ "ack_id": "x", "data": 1 })).await;
    assert_eq!(reply["result"], "unknown");

    let asked = broker.raw(&format!("{ASK}?wait_seconds=0"), &[("x-ttl-ms", "50")], "x").await;
    assert_eq!(asked.status(), 202);
    broker.until("/v1/queues/q", |queue| queue["stats"]["expired"] == 1).await;

    let missing = broker.request(Method::POST, "/v1/queues/none/requests").body("x");
    problem(missing.send().await.unwrap(), 404).await;
    problem(broker.raw(ASK, &[NDJSON], r#"{"data":1}"#).await, 400).await;
    problem(broker.raw(&format!("{ASK}?wait_seconds=61"), &[], "x").await, 400).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_answer_finds_its_question_over_any_brokers() {
    let trio = Trio::start().await;
    trio.put(0, "/v1/queues/q", json!({})).await;
    for node in 0..3 {
        let ask = trio.send(node, ASK, "x");
        let answering = async {
            let other = (node + 1) % 3;
            let body = json!({ "max": 1, "wait_seconds": 20 });
            let taken = trio.post(other, "/v1/queues/q/receive", body).await;
            let reply = json!({ "ack_id": taken["messages"][0]["ack_id"], "data": node });
            let replied = trio.post((node + 2) % 3, "/v1/queues/q/replies", reply).await;
            assert_eq!(replied["result"], "ok");
        };
        let (asked, ()) = tokio::join!(ask, answering);
        assert_eq!(read(asked).await["reply"]["data"], node);
    }
    trio.stop().await;
}

#[tokio::test]
async fn one_key_is_another_question_in_another_queue() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.put("/v1/queues/other", json!({})).await;
    let headers = [("idempotency-key", "k")];
    let ask = broker.raw(ASK, &headers, "x");
    let (asked, _) = tokio::join!(ask, answer(&broker, json!("of q")));
    assert_eq!(read(asked).await["reply"]["data"], "of q");
    let path = "/v1/queues/other/requests?wait_seconds=0";
    let asked = broker.raw(path, &headers, "x").await;
    assert_eq!(asked.status(), 202);
    let location = asked.headers()["location"].to_str().unwrap().to_owned();
    let taken = broker.take("/v1/queues/other/receive", 1, 0.0).await;
    let reply = json!({ "ack_id": taken[0]["ack_id"], "data": "of other" });
    assert_eq!(broker.post("/v1/queues/other/replies", reply).await["result"], "ok");
    assert_eq!(broker.get(&location).await["messages"][0]["data"], "of other");
    broker.stop().await;
}

#[tokio::test]
async fn a_question_that_is_answered_is_not_asked_again() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    // Without a key nobody remembers that it was sent: only its answer tells.
    let headers = [("x-correlation-id", "c")];
    let ask = broker.raw(ASK, &headers, "x");
    let (asked, _) = tokio::join!(ask, answer(&broker, json!("once")));
    assert_eq!(read(asked).await["reply"]["data"], "once");
    let again = read(broker.raw(ASK, &headers, "x").await).await;
    assert_eq!((&again["correlation_id"], &again["reply"]["data"]), (&json!("c"), &json!("once")));
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["sent"], 1);
    broker.stop().await;
}

/// Asks a broker that wants to know who does.
async fn by(broker: &Broker, token: &str, (method, path): (Method, &str), body: &str) -> Response {
    let request = broker.request(method, path).bearer_auth(token).body(body.to_owned());
    let request = request.header("content-type", "application/json");
    request.header("idempotency-key", "k").send().await.unwrap()
}

#[tokio::test]
async fn who_asks_may_read_the_answer_and_nobody_else_does() {
    let dir = tempfile::tempdir().unwrap();
    let entry = |name: &str, more: &str| {
        let sha256: String =
            Sha256::digest(name).iter().map(|byte| format!("{byte:02x}")).collect();
        format!("[[token]]\nname = \"{name}\"\nsha256 = \"{sha256}\"\n{more}\n")
    };
    let tokens = [
        entry("admin", "roles = ['admin']"),
        entry("asker", "roles = ['write']\nprefixes = ['jobs']"),
        entry("second", "roles = ['write']\nprefixes = ['jobs']"),
        entry("worker", "roles = ['consume']\nprefixes = ['jobs']"),
        entry("other", "roles = ['write', 'consume']\nprefixes = ['other']"),
    ];
    let file = dir.path().join("tokens.toml");
    std::fs::write(&file, tokens.concat()).unwrap();
    let mut config = Config::default();
    config.auth.tokens_file = file.to_str().unwrap().to_owned();
    let broker = Broker::start_with(config).await;
    for queue in ["/v1/queues/jobs", "/v1/queues/other"] {
        assert_eq!(by(&broker, "admin", (Method::PUT, queue), "{}").await.status(), 201);
    }
    let ask = (Method::POST, "/v1/queues/jobs/requests?wait_seconds=0");
    let asked = by(&broker, "asker", ask.clone(), "1").await;
    assert_eq!(asked.status(), 202);
    let location = asked.headers()["location"].to_str().unwrap().to_owned();

    let receive = (Method::POST, "/v1/queues/jobs/receive");
    let taken = read(by(&broker, "worker", receive, r#"{"max":1}"#).await).await;
    let question = &taken["messages"][0];
    let reply = json!({ "ack_id": question["ack_id"], "data": "secret" }).to_string();
    let replied = by(&broker, "worker", (Method::POST, "/v1/queues/jobs/replies"), &reply).await;
    assert_eq!(read(replied).await["result"], "ok");

    let found = read(by(&broker, "asker", (Method::GET, &location), "").await).await;
    assert_eq!(found["messages"][0]["data"], "secret");
    // The same key of somebody else, in the same queue and in his own.
    let found = read(by(&broker, "second", (Method::GET, &location), "").await).await;
    assert_eq!(found["messages"], json!([]));
    assert_eq!(by(&broker, "second", ask, "1").await.status(), 202);
    problem(by(&broker, "other", (Method::GET, &location), "").await, 403).await;
    let ask = (Method::POST, "/v1/queues/other/requests?wait_seconds=0");
    assert_eq!(by(&broker, "other", ask, "1").await.status(), 202);

    // Nobody answers for a queue that is not his.
    let correlation = question["attributes"]["correlation-id"].as_str().unwrap();
    let forged = broker.request(Method::POST, "/v1/queues/other/messages").bearer_auth("other");
    let forged = forged.header("x-attr-reply-to", "quartet.replies").header("x-priority", "9");
    let forged = forged.header("x-attr-correlation-id", correlation).body("x").send().await;
    assert_eq!(forged.unwrap().status(), 201);
    let receive = (Method::POST, "/v1/queues/other/receive");
    let taken = read(by(&broker, "other", receive, r#"{"max":1}"#).await).await;
    let reply = json!({ "ack_id": taken["messages"][0]["ack_id"], "data": "false" }).to_string();
    let replied = by(&broker, "other", (Method::POST, "/v1/queues/other/replies"), &reply).await;
    problem(replied, 403).await;
    broker.stop().await;
}
