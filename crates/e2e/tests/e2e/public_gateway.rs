//! A gateway on a public address, in front of services that listen on loopback.

use reqwest::{RequestBuilder, Response};
use serde_json::{Value, json};
use testkit::{eventually, free_ports};

use crate::node::{Node, REQUEST_TIMEOUT, ok};
use crate::security::Tokens;

/// A gateway with tokens, whose client listener also has a wildcard address.
struct PublicGateway {
    node: Node,
    admin: String,
}

impl PublicGateway {
    async fn start(tokens: &Tokens, coordinator: &Node, settings: &str) -> Self {
        let [public_port] = free_ports();
        let admin = tokens.make(&["ops", "--role", "admin"]).await;
        let token_file = tokens.file().with_file_name("service-token");
        std::fs::write(&token_file, &admin).unwrap();
        let settings = format!(
            "{settings}\nextra_listen = ['0.0.0.0:{public_port}']\n\
             service_token_file = {token_file:?}\nauth.tokens_file = {:?}\n{}",
            tokens.file(),
            registration(coordinator),
        );
        Self { node: Node::start_with("gateway", &settings).await, admin }
    }

    async fn put_route(&self, name: &str, mut route: Value) {
        route["match"] = json!({ "path_prefix": format!("/{name}") });
        route["strip_prefix"] = json!(true);
        ok(self.node.put(&format!("/v1/routes/{name}")).bearer_auth(&self.admin).json(&route))
            .await;
    }
}

fn registration(coordinator: &Node) -> String {
    format!("coordinator.endpoints = [{:?}]\n", coordinator.url(""))
}

/// Returns the first response after the gateway has discovered the route and its endpoint.
async fn settled(request: RequestBuilder) -> Response {
    eventually("the request reaches a decision", async || {
        let response = request.try_clone().unwrap().send().await.unwrap();
        let status = response.status().as_u16();
        if matches!(status, 404 | 502 | 503) { Err(status) } else { Ok(response) }
    })
    .await
}

async fn assert_not_exposed(request: RequestBuilder) {
    let response = settled(request).await;
    let url = response.url().clone();
    let status = response.status();
    let body = response.text().await.unwrap();
    assert_eq!(status, 403, "{url}: {body}");
    assert!(body.contains("auth.tokens_file") && body.contains("--insecure"), "{url}: {body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn services_without_authentication_are_exposed_on_no_path() {
    let [consul_port] = free_ports();
    let consul = format!("consul.listen = ['127.0.0.1:{consul_port}']");
    let coordinator = Node::start_with("coordinator", &consul).await;
    let tokens = Tokens::new();
    let gateway = PublicGateway::start(&tokens, &coordinator, "").await;
    let broker = Node::start_with("broker", &registration(&coordinator)).await;
    let _replica = Node::start_with("replica", &registration(&coordinator)).await;
    let node = &gateway.node;
    let admin = &gateway.admin;

    assert_not_exposed(node.put("/coordinator/v1/kv/quartet/routes/shop").body("{}")).await;
    assert_not_exposed(node.post("/coordinator/v3/kv/range").body(r#"{"key":"AA=="}"#)).await;
    assert_not_exposed(node.put("/broker/v1/queues/jobs")).await;
    assert_not_exposed(node.put("/replica/v1/kv/a").body("1")).await;
    assert_eq!(broker.get("/v1/queues/jobs").send().await.unwrap().status(), 404);

    let by_name = coordinator.url("").replace("127.0.0.1", "localhost");
    for (name, route) in [
        ("service", json!({ "service": "coordinator" })),
        ("name", json!({ "endpoints": [by_name] })),
        ("grpc", json!({ "endpoints": [coordinator.url("")], "protocol": "http2" })),
        ("consul", json!({ "dns": format!("127.0.0.1:{consul_port}") })),
        ("anyone", json!({ "service": "broker", "auth": { "allow": ["0.0.0.0/0"] } })),
    ] {
        gateway.put_route(name, route).await;
        assert_not_exposed(node.put(&format!("/{name}/v1/kv/a")).body("1")).await;
    }

    let page = node.get("/ui/keys").bearer_auth(admin).send().await.unwrap().text().await.unwrap();
    assert!(page.contains("--insecure"), "{page}");

    let method = json!({ "service": "broker", "path": "/v1/queues", "http_method": "GET" });
    ok(node.put("/v1/methods/queues").bearer_auth(admin).json(&method)).await;
    let call = || node.post("/v1/rpc").bearer_auth(admin).json(&json!({ "method": "queues" }));
    assert_not_exposed(call()).await;
    let stored = ok(call().header("prefer", "respond-async")).await;
    let location = stored.headers()["location"].to_str().unwrap();
    let result = eventually("the call completes", async || {
        let response = ok(node.get(location).bearer_auth(admin)).await;
        Some(response).filter(|response| response.status() == 200)
    });
    let result: Value = result.await.json().await.unwrap();
    assert_eq!(result["code"], "forbidden", "{result}");

    gateway.put_route("checked", json!({ "service": "broker", "auth": { "tokens": {} } })).await;
    assert_eq!(settled(node.get("/checked/v1/queues").bearer_auth(admin)).await.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn service_is_checked_again_after_each_restart() {
    let coordinator = Node::start("coordinator").await;
    let tokens = Tokens::new();
    let mut broker = Node::prepared("broker", "");
    let upstream = format!("upstreams.broker.endpoints = [{:?}]", broker.url(""));
    let gateway = PublicGateway::start(&tokens, &coordinator, &upstream).await;
    let list = || gateway.node.get("/broker/v1/queues").bearer_auth(&gateway.admin);

    broker.set_settings(format!("auth.tokens_file = {:?}", tokens.file()));
    broker.restart().await;
    assert_eq!(settled(list()).await.status(), 200);

    broker.kill().await;
    broker.set_settings(String::new());
    broker.restart().await;
    assert_not_exposed(list()).await;

    broker.kill().await;
    broker.set_settings("insecure = true".to_owned());
    broker.restart().await;
    eventually("the gateway forwards again", async || list().send().await.unwrap().status() == 200)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn insecure_gateway_and_loopback_admin_listener_forward_to_open_service() {
    let coordinator = Node::start("coordinator").await;
    let insecure = PublicGateway::start(&Tokens::new(), &coordinator, "insecure = true").await;
    ok(insecure.node.put("/coordinator/v1/kv/a").body("1")).await;
    drop(insecure);

    let [admin_port] = free_ports();
    let tokens = Tokens::new();
    tokens.make(&["ops", "--role", "admin"]).await;
    let [public_port] = free_ports();
    let settings = format!(
        "admin_listen = '127.0.0.1:{admin_port}'\nextra_listen = ['0.0.0.0:{public_port}']\n\
         auth.tokens_file = {:?}\n{}",
        tokens.file(),
        registration(&coordinator),
    );
    let mut gateway = Node::prepared("gateway", &settings);
    gateway.spawn();
    let read = |port: u16| {
        let url = format!("http://127.0.0.1:{port}/coordinator/v1/kv/a");
        gateway.client().get(url).timeout(REQUEST_TIMEOUT)
    };
    eventually("the admin listener forwards", async || {
        read(admin_port).send().await.is_ok_and(|response| response.status() == 200)
    })
    .await;
    assert_not_exposed(read(public_port)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_with_etcd_users_is_reachable() {
    let coordinator = Node::start("coordinator").await;
    let tokens = Tokens::new();
    let gateway = PublicGateway::start(&tokens, &coordinator, "").await;
    for (path, body) in [
        ("user/add", json!({ "name": "root", "password": "secret" })),
        ("role/add", json!({ "name": "root" })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
        ("enable", json!({})),
    ] {
        ok(coordinator.post(&format!("/v3/auth/{path}")).json(&body)).await;
    }
    let login = json!({ "name": "root", "password": "secret" });
    ok(gateway.node.post("/coordinator/v3/auth/authenticate").json(&login)).await;
}
