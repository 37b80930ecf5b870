//! The queue routes of RabbitMQ's management API.

use std::time::Duration;

use amqp::FieldTable;
use amqp::method::*;
use broker_testkit::requests::{SendRequest as _, read};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use simulator::Link;

use crate::brokers::{ADMIN, Broker, Setup};
use crate::client::*;
use crate::cluster::{connect, start_cluster};

const TOKENS: &[(&str, &str)] = &[
    ("worker", "roles = ['consume']\nprefixes = ['shop.o']"),
    ("archiver", "roles = ['archive']"),
];

/// Starts a broker with queues in three virtual hosts, and with one that belongs to none.
async fn start() -> Broker {
    let broker = Broker::start_with(Setup { tokens: TOKENS, ..Setup::default() }).await;
    for (virtual_host, queue) in [
        ("/", "celery"),
        ("/", "w1@a/b"),
        ("shop", "orders"),
        ("shop", "carts"),
        ("bank", "orders"),
    ] {
        let handshake = Handshake { token: ADMIN, virtual_host, ..Handshake::default() };
        Client::connect(broker.address, handshake).await.unwrap().declare(durable(queue)).await;
    }
    read(broker.request(Method::PUT, "/v1/queues/shop.old").send().await.unwrap()).await;
    broker
}

fn anonymous(broker: &Broker, method: Method, path: &str) -> RequestBuilder {
    reqwest::Client::new().request(method, format!("{}{path}", broker.running.url))
}

/// Returns the status and the body for a path below `/api/queues`.
async fn get(broker: &Broker, token: &str, path: &str) -> (u16, Value) {
    let request = anonymous(broker, Method::GET, &format!("/api/queues{path}"));
    let response = request.basic_auth("guest", Some(token)).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

/// Returns `VHOST NAME` for each queue of a list or a page.
async fn names(broker: &Broker, token: &str, path: &str) -> Vec<String> {
    let (status, body) = get(broker, token, path).await;
    assert_eq!(status, 200, "{path}: {body}");
    let queues = body.get("items").unwrap_or(&body).as_array().unwrap();
    let text = |field: &Value| field.as_str().unwrap().to_owned();
    queues
        .iter()
        .map(|queue| format!("{} {}", text(&queue["vhost"]), text(&queue["name"])))
        .collect()
}

#[tokio::test]
async fn lists_have_queues_of_virtual_host_within_prefixes() {
    let broker = start().await;
    let all = ["/ celery", "/ shop.old", "/ w1@a/b", "bank orders", "shop carts", "shop orders"];
    assert_eq!(names(&broker, ADMIN, "").await, all);
    // Flower requests this path for the default virtual host.
    assert_eq!(names(&broker, ADMIN, "/").await, all);
    assert_eq!(names(&broker, ADMIN, "/%2F").await, all[..3]);
    assert_eq!(names(&broker, ADMIN, "/shop").await, ["shop carts", "shop old", "shop orders"]);
    assert_eq!(names(&broker, "worker", "").await, ["/ shop.old", "shop orders"]);
    assert_eq!(names(&broker, "worker", "/shop").await, ["shop old", "shop orders"]);
    assert_eq!(get(&broker, "worker", "/shop?page=1").await.1["total_count"], 2);
    assert_eq!(get(&broker, ADMIN, "/%2F/w1%40a%2Fb").await.1["name"], "w1@a/b");
    for (path, expected) in [
        ("/shop/orders", 200),
        ("/shop/old", 200),
        ("/shop/other", 404),
        ("/%2F/shop.orders", 404),
        ("/shop/carts", 403),
        ("/shop/missing", 403),
        ("/bank", 403),
        ("/bank/orders", 403),
    ] {
        assert_eq!(get(&broker, "worker", path).await.0, expected, "{path}");
    }
    assert_eq!(get(&broker, ADMIN, "/shop/orders").await.1["arguments"], json!({}));
    let not_found = json!({ "error": "Object Not Found", "reason": "Not Found" });
    assert_eq!(get(&broker, ADMIN, "/shop/missing").await, (404, not_found));
}

#[tokio::test]
async fn basic_password_opens_only_these_routes_and_failures_are_limited() {
    let broker = start().await;
    let challenge = anonymous(&broker, Method::GET, "/api/queues").send().await.unwrap();
    assert_eq!(challenge.status(), 401);
    assert_eq!(challenge.headers()["www-authenticate"], "Basic realm=\"quartet\"");
    assert_eq!(challenge.json::<Value>().await.unwrap()["error"], "not_authorized");
    assert_eq!(broker.get("/api/queues/shop/carts").await["name"], "carts");
    assert_eq!(get(&broker, "archiver", "").await.0, 403);
    for (method, path, expected) in [
        (Method::GET, "/v1/queues", 401),
        (Method::GET, "/metrics", 401),
        (Method::DELETE, "/v1/queues/celery", 401),
        (Method::DELETE, "/api/queues/%2F/celery", 405),
    ] {
        let request = anonymous(&broker, method, path).basic_auth("guest", Some(ADMIN));
        assert_eq!(request.send().await.unwrap().status(), expected, "{path}");
    }
    let from_page = anonymous(&broker, Method::GET, "/api/queues").basic_auth("guest", Some(ADMIN));
    let from_page = from_page.header("origin", "https://other.example");
    assert_eq!(from_page.send().await.unwrap().status(), 403);

    assert_eq!(get(&broker, "wrong", "").await.0, 401);
    testkit::eventually("the failures are limited", async || {
        let (status, body) = get(&broker, "wrong", "").await;
        status == 429 && body["error"] == "too_many_requests"
    })
    .await;
    assert_eq!(get(&broker, ADMIN, "").await.0, 200);
}

#[tokio::test]
async fn list_options_are_honored_or_rejected() {
    let broker = start().await;
    let mut client = broker.connect().await;
    client.call(ConfirmSelect::default()).await;
    for queue in ["shop.old", "shop.old", "w1@a/b"] {
        client.send_to(queue, "").await;
    }
    assert_eq!(client.confirms(1..=3).await, [true; 3]);

    let keda = "/shop?page=1&use_regex=true&pagination=false&name=%5EO.%2Bs%24&page_size=100";
    assert_eq!(names(&broker, ADMIN, keda).await, ["shop orders"]);
    assert_eq!(names(&broker, ADMIN, "/%2F?name=.").await, ["/ shop.old"]);
    let longest = "/%2F?sort=messages_ready&sort_reverse=true&page=1&page_size=2";
    assert_eq!(names(&broker, ADMIN, longest).await, ["/ shop.old", "/ w1@a/b"]);
    let page = json!({
        "items": [{ "name": "orders", "message_stats": { "publish": 0 } }], "item_count": 1,
        "filtered_count": 3, "total_count": 6, "page": 2, "page_size": 2, "page_count": 2,
    });
    let path = "?name=r.%2Bs&use_regex=true&page=2&page_size=2&columns=name,message_stats.publish";
    assert_eq!(get(&broker, ADMIN, path).await, (200, page));
    let (_, empty) = get(&broker, ADMIN, "/shop?page=1&name=none").await;
    assert_eq!((&empty["items"], &empty["page_count"]), (&json!([]), &json!(0)));

    let plain = "/shop/old?columns=name,messages,message_stats&disable_stats=true";
    assert_eq!(get(&broker, ADMIN, plain).await.1, json!({ "name": "old" }));
    let totals = get(&broker, ADMIN, &format!("{plain}&enable_queue_totals=true")).await;
    assert_eq!(totals.1, json!({ "name": "old", "messages": 2 }));

    for query in [
        "page=0",
        "page=x",
        "page=2",
        "page=1&page_size=501",
        "use_regex=true&name=(",
        "use_regex=true&name=(?!a)",
        "use_regex=true&name=(a%7B999%7D)%7B999%7D",
        "lengths_age=60&lengths_incr=5",
    ] {
        let (status, body) = get(&broker, ADMIN, &format!("/shop?{query}")).await;
        assert_eq!((status, &body["error"]), (400, &json!("bad_request")), "{query}");
    }
}

#[test]
fn every_broker_reports_lengths_and_rates_until_quorum_is_lost() {
    simulator::test(async |world| {
        const JOBS: &str = "/api/queues/%2F/jobs";
        let cluster = start_cluster(&world).await;
        let mut client = connect(&cluster.nodes[0]).await;
        let arguments = FieldTable::new().with("x-queue-type", "quorum");
        client.declare(QueueDeclare { arguments, ..durable("jobs") }).await;
        // From 64 queues on, a list reads them in bulk.
        for number in 0..64 {
            client.declare(durable(&format!("other-{number}"))).await;
        }
        let totals = json!({ "publish": 0, "deliver_get": 0, "ack": 0, "redeliver": 0 });
        for node in 0..3 {
            assert_eq!(cluster.get(node, JOBS).await["message_stats"], totals);
        }
        client.call(ConfirmSelect::default()).await;
        for _ in 0..50 {
            client.send_to("jobs", "").await;
        }
        assert_eq!(client.confirms(1..=50).await, [true; 50]);
        client.call(prefetch(20)).await;
        client.call(consumer("jobs")).await;
        for _ in 0..20 {
            client.delivery().await;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;

        for node in 0..3 {
            let list = cluster.get(node, "/api/queues/%2F").await;
            assert_eq!(list.as_array().unwrap().len(), 65);
            let jobs = cluster.get(node, JOBS).await;
            assert_eq!(list[0], jobs);
            let lengths = ["messages", "messages_ready", "messages_unacknowledged", "consumers"];
            assert_eq!(lengths.map(|field| jobs[field].as_u64().unwrap()), [50, 30, 20, 1]);
            assert_eq!((&jobs["type"], &jobs["durable"]), (&json!("quorum"), &json!(true)));
            let rate = |details: &str| jobs["message_stats"][details]["rate"].as_f64().unwrap();
            assert!((4.0..=5.0).contains(&rate("publish_details")), "{jobs}");
            assert!((1.6..=2.0).contains(&rate("deliver_get_details")), "{jobs}");
        }

        // An autoscaler must not take an unavailable queue for an empty one.
        cluster.set_links(Link::CUT, Link::CUT);
        for path in [JOBS, "/api/queues/%2F?name=jobs"] {
            let response = cluster.request(1, Method::GET, path).send_once().await.unwrap();
            assert!(response.status().is_server_error(), "{path}: {}", response.status());
            assert!(response.json::<Value>().await.unwrap()["reason"].is_string());
        }
    });
}
