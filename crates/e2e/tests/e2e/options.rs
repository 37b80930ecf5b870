//! The matrix of all operations and all options in the services' OpenAPI documents: an operation
//! rejects an option that it does not support if ignoring it would do harm, and accepts any other.

use std::collections::BTreeSet;

use reqwest::{Method, RequestBuilder};
use serde_json::{Map, Value, json};
use testkit::eventually;

use crate::node::{Node, REQUEST_TIMEOUT, ok};

type Names = BTreeSet<String>;

/// Parameters that select the data of a read or a write.
const SELECTORS: &str = "after at before cursor filter from from_revision group key match node \
    offset partition prefix recurse revision service start tag up_to";
/// Parameters that make a write conditional, limit it or postpone it.
const WRITE_PARAMETERS: &str = "ack_ids cas count delay_ms dry_run dryRun ex expires_in id if-empty \
    if_revision lease limit max nx older_than prevExist ttl ttl_seconds validate_only value";
const WRITE_HEADERS: &str = "content-range if-match if-none-match if-unmodified-since stream-ttl \
    x-delay-ms x-dry-run x-ttl-ms";

/// Cache busters, tracking parameters, and options that change nothing if they are ignored.
const HARMLESS_PARAMETERS: &str = "_=1700000000 1700000000 t=1 v=2 nocache utm_source=mail \
    request_id=7 foo=bar pretty force=true dry_run=false delay_ms=0 ack=quorum reason=test";
const HARMLESS_ON_READS: &str = "dry_run=true id=7 callback=show lease=7 version=2 ttl=60";
const HARMLESS_HEADERS: &str = "idempotency-key x-correlation-id x-session x-key x-priority \
    x-dedup-id x-attr-origin ce-id last-event-id";

struct Operation<'a> {
    node: &'a Node,
    method: Method,
    path: String,
    path_parameters: Names,
    parameters: Names,
    headers: Names,
    /// The top-level fields of all forms of the body.
    fields: Names,
    reads_body: bool,
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flat_map(Map::iter)
}

fn collect_fields(document: &Value, schema: &Value, fields: &mut Names) {
    fields.extend(entries(&schema["properties"]).map(|(name, _)| name.clone()));
    let target = schema["$ref"].as_str().and_then(|reference| document.pointer(&reference[1..]));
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
                let located = all.filter(|parameter| parameter["in"] == location);
                located
                    .map(|parameter| parameter["name"].as_str().unwrap().to_lowercase())
                    .collect()
            };
            let mut fields = Names::new();
            for (_, content) in entries(&spec["requestBody"]["content"]) {
                collect_fields(&document, &content["schema"], &mut fields);
            }
            // No operation finds a resource that another one has created, so none of them waits.
            let name = (1000 + operations.len()).to_string();
            let segments =
                path.split('/').map(|part| if part.starts_with('{') { &name } else { part });
            operations.push(Operation {
                node,
                method: method.to_uppercase().parse().unwrap(),
                path: segments.collect::<Vec<_>>().join("/"),
                path_parameters: declared("path"),
                parameters: declared("query"),
                headers: declared("header"),
                fields,
                reads_body: spec["requestBody"].is_object() || spec["x-reads-body"] == true,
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

    fn is_read(&self) -> bool {
        self.method == Method::GET
    }

    fn declares(&self, name: &str) -> bool {
        self.parameters.contains(name)
            || self.fields.contains(name)
            || self.header_for(name).is_some()
    }

    /// Returns the header that a query parameter stands for.
    fn header_for(&self, parameter: &str) -> Option<&String> {
        self.headers
            .iter()
            .find(|header| header.trim_start_matches("x-").replace('-', "_") == parameter)
    }

    /// Sends the harmful options that the operation does not declare in one request, and returns
    /// those that are not rejected.
    async fn dropped_harmful_options(&self) -> Vec<String> {
        let mut names: Vec<_> = SELECTORS.split(' ').collect();
        let mut headers = vec!["if-match"];
        if self.is_read() {
            names.push("consistency");
        } else {
            names.extend(WRITE_PARAMETERS.split(' '));
            headers = WRITE_HEADERS.split(' ').collect();
        }
        names.retain(|name| !self.declares(name));
        headers.retain(|name| !self.headers.contains(*name));
        let query: Vec<_> = names.iter().map(|name| format!("{name}=1")).collect();
        let mut request = self.request(&query.join("&"));
        for name in &headers {
            request = request.header(*name, "1");
        }
        let problem = problem(request).await;
        // The Durable Streams API has another error format, without the list.
        if self.path.starts_with("/streams/") && problem.contains("does not support") {
            return Vec::new();
        }
        let is_dropped = |name: &&str| !problem.contains(&format!("\"{name}\""));
        names.into_iter().chain(headers).filter(is_dropped).map(str::to_owned).collect()
    }

    /// Returns the responses without and with the harmless options that the operation does not
    /// declare, as [`problem`] reports them.
    async fn responses_to_harmless_options(&self) -> [String; 2] {
        let mut pairs: Vec<_> = HARMLESS_PARAMETERS.split(' ').collect();
        if self.is_read() {
            pairs.extend(HARMLESS_ON_READS.split(' '));
        }
        pairs.retain(|pair| !self.declares(pair.split('=').next().unwrap()));
        let mut request = self.request(&pairs.join("&"));
        for name in HARMLESS_HEADERS.split(' ').filter(|name| !self.headers.contains(*name)) {
            request = request.header(name, "1");
        }
        [problem(self.request("")).await, problem(request).await]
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
            let option = match self.is_read() {
                // A body may repeat a path parameter, as the gateway's RPC methods do.
                true if self.path_parameters.contains("prefix") => "revision",
                true => "prefix",
                false => "dry_run",
            };
            let problem = problem(self.request("").json(&json!({ option: true }))).await;
            if !problem.contains(&format!("`{option}`")) {
                dropped.push("a body".to_owned());
            }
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

async fn start_all_services() -> Vec<Node> {
    let mut nodes = Vec::new();
    for service in ["broker", "coordinator", "gateway", "replica"] {
        nodes.push(Node::start(service).await);
    }
    nodes
}

async fn all_operations(nodes: &[Node]) -> Vec<Operation<'_>> {
    let mut all = Vec::new();
    for node in nodes {
        all.extend(operations(node).await);
    }
    assert!(all.len() > 100, "the OpenAPI documents have only {} operations", all.len());
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn no_operation_drops_harmful_option() {
    let nodes = start_all_services().await;
    let all = all_operations(&nodes).await;
    let mut names = Names::new();
    for operation in &all {
        names.extend(operation.parameters.union(&operation.fields).cloned());
    }
    let mut failures = Vec::new();
    for operation in &all {
        let mut dropped = operation.dropped_harmful_options().await;
        dropped.extend(operation.dropped_own_options(&names).await);
        if !dropped.is_empty() {
            let Operation { node, method, path, .. } = operation;
            failures.push(format!("{} {method} {path}: {dropped:?}", node.service()));
        }
    }
    assert!(failures.is_empty(), "dropped options:\n{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_operation_rejects_harmless_option() {
    let nodes = start_all_services().await;
    let mut failures = Vec::new();
    for operation in all_operations(&nodes).await {
        let [plain, with_options] = operation.responses_to_harmless_options().await;
        // The statuses may differ, because the first request may have created a resource.
        let is_rejected = with_options.parse::<u16>().is_err();
        if is_rejected && detail(&with_options) != detail(&plain) {
            let Operation { node, method, path, .. } = operation;
            failures.push(format!("{} {method} {path}: {with_options}", node.service()));
        }
    }
    assert!(failures.is_empty(), "rejected options:\n{}", failures.join("\n"));
}

/// Returns the text of an error, without the members that differ between two requests.
fn detail(problem: &str) -> String {
    match serde_json::from_str::<Value>(problem) {
        Ok(document) => document["detail"].to_string(),
        Err(_not_json) => problem.to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dedup_id_deduplicates_publish_to_topic() {
    let broker = Node::start("broker").await;
    ok(broker.put("/v1/topics/t")).await;
    ok(broker.post("/v1/topics/t/messages").header("x-dedup-id", "a").body("first")).await;
    ok(broker.post("/v1/topics/t/messages").header("x-dedup-id", "a").body("first")).await;
    ok(broker.post("/v1/topics/t/messages?dedup_id=a").body("first")).await;
    ok(broker.post("/v1/topics/t/messages").header("x-dedup-id", "b").body("second")).await;
    let page: Value = ok(broker.get("/v1/topics/t/messages")).await.json().await.unwrap();
    assert_eq!(page["messages"].as_array().unwrap().len(), 2, "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_with_other_cache_buster_returns_first_result() {
    for (service, field) in [("coordinator", "revision"), ("replica", "version")] {
        let node = Node::start(service).await;
        let put = async |query: &str| {
            let request = node.put(&format!("/v1/kv/a?{query}")).header("idempotency-key", "k");
            let result: Value = ok(request.body("1")).await.json().await.unwrap();
            result.get(field).cloned().expect("the result identifies the write")
        };
        assert_eq!(put("_=1").await, put("_=2").await, "{service}");
    }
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
    for query in ["dry_run=true", "dry_run", "dry%5Frun=1"] {
        assert_eq!(problem(delete(query)).await, "204", "{query}");
    }
    assert!(problem(delete("dryRun=All")).await.contains("was not executed"));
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
