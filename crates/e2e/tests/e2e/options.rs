//! The matrix of all operations and all options in the services' OpenAPI documents: an operation
//! honours or rejects each option that it does not declare.

use std::collections::BTreeSet;

use reqwest::{Method, RequestBuilder};
use serde_json::{Map, Value, json};
use testkit::eventually;

use crate::node::{Node, REQUEST_TIMEOUT, ok};

type Names = BTreeSet<String>;

/// Options of HTTP that no service declares.
const HTTP_HEADERS: [&str; 2] = ["content-range", "if-unmodified-since"];

struct Operation<'a> {
    node: &'a Node,
    method: Method,
    path: String,
    parameters: Names,
    headers: Names,
    /// The top-level fields of all forms of the body.
    fields: Names,
    reads_body: bool,
    is_event_stream: bool,
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flat_map(Map::iter)
}

fn collect_fields(document: &Value, schema: &Value, fields: &mut Names) {
    fields.extend(entries(&schema["properties"]).map(|(name, _)| name.clone()));
    let target = schema["$ref"].as_str().and_then(|it| document.pointer(&it[1..]));
    let parts = ["allOf", "anyOf", "oneOf"].map(|key| schema[key].as_array());
    for part in target.into_iter().chain(parts.into_iter().flatten().flatten()) {
        collect_fields(document, part, fields);
    }
}

async fn operations(node: &Node) -> Vec<Operation<'_>> {
    let document: Value = ok(node.get("/openapi.json")).await.json().await.unwrap();
    let is_checked = |path: &str| path.starts_with("/v1/") || path.starts_with("/streams/");
    let mut operations = Vec::new();
    for (path, item) in entries(&document["paths"]).filter(|(path, _)| is_checked(path)) {
        // The response to HEAD has no problem document.
        for (method, spec) in entries(item).filter(|(method, _)| *method != "head") {
            let declared = |location: &str| {
                let all = spec["parameters"].as_array().into_iter().flatten();
                let located = all.filter(|it| it["in"] == location);
                located.map(|it| it["name"].as_str().unwrap().to_lowercase()).collect()
            };
            let mut fields = Names::new();
            for (_, content) in entries(&spec["requestBody"]["content"]) {
                collect_fields(&document, &content["schema"], &mut fields);
            }
            let segments = path.split('/').map(|it| if it.starts_with('{') { "1" } else { it });
            operations.push(Operation {
                node,
                method: method.to_uppercase().parse().unwrap(),
                path: segments.collect::<Vec<_>>().join("/"),
                parameters: declared("query"),
                headers: declared("header"),
                fields,
                reads_body: spec["requestBody"].is_object() || spec["x-reads-body"] == true,
                is_event_stream: spec["responses"]["200"]["content"]["text/event-stream"]
                    .is_object(),
            });
        }
    }
    operations
}

impl Operation<'_> {
    fn request(&self, query: &str) -> RequestBuilder {
        let url = self.node.url(&format!("{}?{query}", self.path));
        self.node.client().request(self.method.clone(), url).timeout(REQUEST_TIMEOUT)
    }

    /// Returns true if the operation satisfies an undeclared header, or HTTP lets it ignore that.
    fn may_accept(&self, header: &str) -> bool {
        match header {
            "prefer" => true,
            "if-none-match" => self.method == Method::GET,
            "idempotency-key" => self.method != Method::POST,
            "last-event-id" => self.is_event_stream,
            "x-session" => self.node.service() == "replica",
            "x-correlation-id" => !self.headers.contains("x-key"),
            _ => false,
        }
    }

    /// Returns the header that a query parameter stands for.
    fn header_for(&self, parameter: &str) -> Option<&String> {
        self.headers.iter().find(|it| it.trim_start_matches("x-").replace('-', "_") == parameter)
    }

    /// Sends all foreign options in one request, and returns those that are not rejected.
    async fn dropped_foreign_options(&self, names: &Names, headers: &Names) -> Vec<String> {
        let is_own = |name: &String| {
            self.parameters.contains(name)
                || self.fields.contains(name)
                || self.header_for(name).is_some()
        };
        let names: Vec<_> = names.iter().filter(|name| !is_own(name)).collect();
        let headers: Vec<_> =
            headers.difference(&self.headers).filter(|name| !self.may_accept(name)).collect();
        let query: Vec<_> = names.iter().map(|name| format!("{name}=1")).collect();
        let request = self.request(&query.join("&"));
        let problem = problem(headers.iter().fold(request, |it, name| it.header(*name, "1"))).await;
        // The Durable Streams API has another error format, without the list.
        if self.path.starts_with("/streams/") && problem.contains("does not support") {
            return Vec::new();
        }
        let is_dropped = |name: &&String| !problem.contains(&format!("\"{name}\""));
        names.into_iter().chain(headers).filter(is_dropped).cloned().collect()
    }

    /// Returns the operation's own fields and headers that it drops as query parameters. One that is
    /// honoured conflicts with another value in its declared place.
    async fn dropped_own_options(&self, names: &Names) -> Vec<String> {
        let mut dropped = Vec::new();
        for name in names.difference(&self.parameters) {
            let request = self.request(&format!("{name}=1"));
            let request = match self.header_for(name) {
                Some(header) if !self.fields.contains(name) => request.header(header, "2"),
                Some(header) => request.header(header, "2").json(&json!({ name: [] })),
                None if self.fields.contains(name) => request.json(&json!({ name: [] })),
                None => continue,
            };
            let problem = problem(request).await;
            if !problem.contains("it conflicts with") && !problem.contains("does not support") {
                dropped.push(format!("{name} ({problem})"));
            }
        }
        if !self.reads_body {
            let problem = problem(self.request("").json(&json!({ "dry_run": true }))).await;
            dropped.extend((!problem.contains("`dry_run`")).then(|| "a body".to_owned()));
        }
        dropped
    }
}

/// Returns the body of a 400, or the status of any other response.
async fn problem(request: RequestBuilder) -> String {
    let response = request.send().await.unwrap();
    match response.status().as_u16() {
        400 => response.text().await.unwrap(),
        status => status.to_string(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_operation_drops_an_option_of_any_service() {
    let mut nodes = Vec::new();
    for service in ["broker", "coordinator", "gateway", "replica"] {
        nodes.push(Node::start(service).await);
    }
    let (mut all, mut names) = (Vec::new(), Names::new());
    let mut headers = Names::from(HTTP_HEADERS.map(str::to_owned));
    for node in &nodes {
        all.extend(operations(node).await);
    }
    for operation in &all {
        names.extend(operation.parameters.union(&operation.fields).cloned());
        headers.extend(operation.headers.iter().cloned());
    }
    assert!(all.len() > 100 && names.contains("dry_run") && headers.contains("if-match"));
    let mut failures = Vec::new();
    for operation in &all {
        let mut dropped = operation.dropped_foreign_options(&names, &headers).await;
        dropped.extend(operation.dropped_own_options(&names).await);
        if !dropped.is_empty() {
            let Operation { node, method, path, .. } = operation;
            failures.push(format!("{} {method} {path}: {dropped:?}", node.service()));
        }
    }
    let hint = "add a new option's name to `chassis::options::names`";
    assert!(failures.is_empty(), "dropped options; {hint}:\n{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn query_options_take_effect_and_meaningless_ones_are_accepted() {
    let broker = Node::start("broker").await;
    let json = async |request: RequestBuilder| ok(request).await.json::<Value>().await.unwrap();
    let queue = json(broker.put("/v1/queues/q?max_priority=5&_=123&utm_source=mail")).await;
    assert_eq!(queue["config"]["max_priority"], 5);
    ok(broker.post("/v1/queues/q/messages").body("low")).await;
    ok(broker.post("/v1/queues/q/messages?priority=5").body("high")).await;
    let received = json(broker.post("/v1/queues/q/receive?max=1").json(&json!({}))).await;
    assert_eq!(received["messages"].as_array().unwrap().len(), 1);
    assert_eq!(received["messages"][0]["data"], "high");

    let delete = |query: &str| broker.client().delete(broker.url(&format!("/v1/queues/q?{query}")));
    for query in ["dry_run=true", "dry_run", "dryRun=All", "dry%5Frun=1"] {
        assert!(problem(delete(query)).await.contains("was not executed"), "{query}");
    }
    let cached = broker.get("/v1/queues/q").header("if-none-match", "\"1\"");
    ok(cached.header("range", "bytes=0-1").header("x-correlation-id", "7")).await;
    ok(delete("dry_run=false").header("idempotency-key", "k").body("{}")).await;
}

/// The gateway adds an idempotency key to every asynchronous call.
#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_fails_neither_receive_nor_asynchronous_purge() {
    let coordinator = Node::start("coordinator").await;
    let settings = format!("[coordinator]\nendpoints = [{:?}]\n", coordinator.url(""));
    let broker = Node::start_with("broker", &settings).await;
    let gateway = Node::start_with("gateway", &settings).await;
    ok(broker.put("/v1/queues/q")).await;
    ok(broker.post("/v1/queues/q/messages").body("job")).await;
    let with_key = |path: &str| broker.post(path).header("idempotency-key", "k");
    ok(with_key("/v1/queues/q/receive")).await;
    assert!(problem(with_key("/v1/queues/q/purge")).await.contains("was not executed"));

    let method = json!({ "service": "broker", "path": "/v1/queues/{queue}/purge" });
    ok(gateway.put("/v1/methods/purge").json(&method)).await;
    eventually("the gateway finds the broker", async || {
        ok(gateway.get("/v1/upstreams")).await.text().await.unwrap().contains(&broker.url(""))
    })
    .await;
    let call = gateway.post("/v1/rpc").header("prefer", "respond-async");
    let stored = ok(call.json(&json!({ "method": "purge", "data": { "queue": "q" } }))).await;
    let location = stored.headers()["location"].to_str().unwrap();
    let result = eventually("the call completes", async || {
        Some(ok(gateway.get(location)).await).filter(|response| response.status() == 200)
    });
    let result: Value = result.await.json().await.unwrap();
    assert_eq!(result["data"]["removed"], 1, "{result}");
}
