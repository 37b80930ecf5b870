//! The Consul-compatible API and DNS. `scripts/test-consul` also tests them with Consul's clients
//! and against a real Consul.

mod blocking;
mod check_outages;
mod checks;
mod datacenters;
mod dns;
mod errors;
mod fan_out;
mod hosts;
mod locks;
mod registry;
mod servers;
mod tokens;
mod unknown_fields;

use std::net::SocketAddr;

use coordinator::Config;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use testkit::eventually;

use crate::server::{Response, Server};

/// A coordinator with both of Consul's listeners.
struct Consul {
    server: Server,
    dns: SocketAddr,
    http: Client,
}

impl Consul {
    async fn start() -> Self {
        Self::start_with(Config::default(), json!({})).await
    }

    /// `settings` are further keys of `[consul]`.
    async fn start_with(config: Config, mut settings: Value) -> Self {
        let dns = testkit::free_address();
        settings["listen"] = json!(["127.0.0.1:0"]);
        settings["dns_listen"] = json!([dns]);
        let server = Server::start_with_extensions(config, &json!({ "consul": settings })).await;
        Self { server, dns, http: Client::new() }
    }

    fn url(&self, path: &str) -> String {
        self.server.listener_url("consul.listen", path)
    }

    /// Builds the request `"METHOD PATH"`, whose path is below `/v1/`.
    fn request(&self, line: &str) -> RequestBuilder {
        let (method, path) = line.split_once(' ').unwrap();
        self.http.request(method.parse().unwrap(), self.url(&format!("/v1/{path}")))
    }

    async fn call(&self, line: &str, body: impl ToString) -> Response {
        self.server.send(self.request(line).body(body.to_string())).await
    }

    async fn get(&self, path: &str) -> Response {
        self.call(&format!("GET {path}"), "").await
    }

    /// Sends a PUT that must succeed, and returns the body.
    async fn put(&self, path: &str, body: impl ToString) -> String {
        let response = self.call(&format!("PUT {path}"), body).await;
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        response.text().to_owned()
    }

    async fn register(&self, service: Value) {
        self.put("agent/service/register", service).await;
    }

    async fn session(&self, session: Value) -> String {
        let created: Value =
            serde_json::from_str(&self.put("session/create", session).await).unwrap();
        created["ID"].as_str().unwrap().to_owned()
    }

    /// Polls `GET path`, and returns the first JSON that `matches`.
    async fn until(&self, path: &str, matches: impl Fn(&Value) -> bool) -> Value {
        eventually(&format!("GET {path} matches"), async || {
            let json = self.get(path).await.json();
            if matches(&json) { Ok(json) } else { Err(json.to_string()) }
        })
        .await
    }

    /// Waits until this many blocking queries are waiting.
    async fn until_blocked(&self, count: usize) {
        let line = format!("\ncoordinator_consul_blocking_queries {count}");
        self.server.until("/metrics", |metrics| metrics.text().contains(&line)).await;
    }
}

fn index(response: &Response) -> u64 {
    response.header("x-consul-index").parse().unwrap()
}

/// Returns the text at `pointer` in each element of a list.
fn each(list: &Value, pointer: &str) -> Vec<String> {
    let text = |element: &Value| element.pointer(pointer).unwrap().as_str().unwrap().to_owned();
    list.as_array().unwrap().iter().map(text).collect()
}
