//! The inbox and reply rules of live subjects, with clients on different brokers.

use chassis::testing::token_entry;
use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use simulator::World;
use testkit::TIMEOUT;

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::{problem, read};
use crate::sse::SseStream;

const INBOX: &str = "_INBOX.0123456789abcdefghijkl";

const TOKENS: [(&str, &str); 4] = [
    ("caller", "roles = ['read', 'write']\nprefixes = ['prices.', 'shop.']"),
    ("service", "roles = ['read']\nprefixes = ['prices.']"),
    ("stranger", "roles = ['write']\nprefixes = ['prices.']"),
    ("admin", "roles = ['admin']"),
];

/// A token on one broker.
#[derive(Clone, Copy)]
struct User<'a> {
    cluster: &'a Cluster,
    token: &'static str,
    node: usize,
}

impl User<'_> {
    const fn on(self, node: usize) -> Self {
        Self { node, ..self }
    }

    fn call(self, method: Method, route: &str) -> RequestBuilder {
        self.cluster
            .request(self.node, method, &format!("/v1/live/{route}"))
            .bearer_auth(self.token)
    }

    async fn subscribe(self, pattern: &str) -> SseStream {
        SseStream::open(self.call(Method::GET, &format!("subscribe/{pattern}"))).await
    }

    async fn publish(self, target: &str) {
        let response =
            self.call(Method::POST, &format!("publish/{target}")).send_once().await.unwrap();
        assert_eq!(read(response).await["matched"], true, "{target}");
    }

    async fn cannot_subscribe(self, pattern: &str) {
        let request = self.call(Method::GET, &format!("subscribe/{pattern}"));
        problem(request.send_once().await.unwrap(), 403).await;
    }

    async fn cannot_publish(self, target: &str) {
        let request = self.call(Method::POST, &format!("publish/{target}"));
        problem(request.send_once().await.unwrap(), 403).await;
    }
}

async fn next(stream: &mut SseStream) -> Value {
    tokio::time::timeout(TIMEOUT, stream.next()).await.unwrap().unwrap()
}

/// Starts three linked brokers with [`TOKENS`].
async fn start(world: &World) -> Cluster {
    let entries = TOKENS.map(|(name, grant)| token_entry(name, grant)).concat();
    let cluster = Cluster::start_prepared(world, 3, |node| node.set_tokens(&entries)).await;
    for node in 0..3 {
        eventually("the broker is linked with both others", async || {
            let request = cluster.request(node, Method::GET, "/metrics").bearer_auth("admin");
            let metrics = request.send_once().await.unwrap().text().await.unwrap();
            let is_open = |line: &&str| {
                let value = line.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok());
                line.starts_with("messaging_quartet_live_link_connected{") && value == Some(1.0)
            };
            metrics.lines().filter(is_open).count() == 2
        })
        .await;
    }
    cluster
}

#[test]
fn inbox_is_private_and_only_received_request_can_be_answered() {
    simulator::test(async |world| {
        let cluster = start(&world).await;
        let user = |token, node| User { cluster: &cluster, token, node };
        let caller = user("caller", 0);
        let service = user("service", 1);
        let stranger = user("stranger", 2);
        let admin = user("admin", 2);
        let mut replies = caller.subscribe(&format!("{INBOX}.*")).await;
        let mut requests = service.subscribe("prices.*").await;
        let mut everything = admin.subscribe("%3E").await;

        for pattern in ["_INBOX.%3E", "_INBOX.*.*", &format!("{INBOX}.1"), &format!("{INBOX}.%3E")]
        {
            service.cannot_subscribe(pattern).await;
            admin.cannot_subscribe(pattern).await;
        }
        service.cannot_subscribe("_INBOX.short.*").await;
        drop(caller.on(2).subscribe(&format!("{INBOX}.2")).await);

        // A requester cannot direct a responder to a subject that it may not use itself.
        stranger.cannot_publish("prices.tea?reply=shop.orders").await;
        stranger.cannot_publish(&format!("prices.tea?reply={INBOX}.1")).await;

        let reply = format!("{INBOX}.1");
        service.cannot_publish(&reply).await;
        caller.publish(&format!("prices.tea?reply={reply}")).await;
        assert_eq!(next(&mut requests).await["reply"], reply);
        stranger.cannot_publish(&reply).await;
        service.cannot_publish(&format!("{INBOX}.2")).await;
        for node in 0..3 {
            service.on(node).publish(&reply).await;
            assert_eq!(next(&mut replies).await["subject"], reply);
        }

        // A reply subject outside the inboxes is granted in the same way.
        caller.publish("prices.tea?reply=shop.quotes").await;
        next(&mut requests).await;
        service.on(2).publish("shop.quotes").await;
        let mut seen = Vec::new();
        for _ in 0..3 {
            seen.push(next(&mut everything).await["subject"].as_str().unwrap().to_owned());
        }
        seen.sort_unstable();
        assert_eq!(seen, ["prices.tea", "prices.tea", "shop.quotes"]);
        cluster.stop().await;
    });
}
