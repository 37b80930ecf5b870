//! Holds every configurable REST resource to the conventions of `docs/reference/api-conventions.md`.

mod resources;

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::{Value, json};
use testkit::eventually;

use self::resources::{EXEMPT, Lifecycle, PARENTS, Resource};
use crate::node::{self, Node, REQUEST_TIMEOUT, ok};

#[derive(Debug)]
struct Reply {
    status: u16,
    tag: String,
    body: Value,
}

/// The example of a resource, and the nodes of its service. Sequential requests go to the first node.
struct Subject<'a> {
    resource: &'a Resource,
    nodes: Vec<&'a Node>,
}

/// Sends a request, and retries it after a 503, which means that it was not applied.
async fn send<'a>(
    node: &Node,
    method: &Method,
    target: &str,
    headers: impl IntoIterator<Item = (&'a str, &'a str)> + Copy,
    body: &Value,
) -> Reply {
    let response = eventually("the service is available", async || {
        let mut request = node.client().request(method.clone(), node.url(target));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if !body.is_null() {
            request = request.json(body);
        }
        let response = request.timeout(REQUEST_TIMEOUT).send().await.unwrap();
        (response.status() != 503).then_some(response)
    })
    .await;
    let tag = response.headers().get("etag").map(|tag| tag.to_str().unwrap().to_owned());
    let status = response.status().as_u16();
    Reply { status, tag: tag.unwrap_or_default(), body: response.json().await.unwrap_or_default() }
}

/// Returns true if `document` has every field of `expected`, at any depth.
fn contains(document: &Value, expected: &Value) -> bool {
    match expected.as_object() {
        Some(fields) => fields.iter().all(|(name, value)| contains(&document[name], value)),
        None => document == expected,
    }
}

impl Subject<'_> {
    /// Returns the body of a `PUT` with the value number `n`.
    fn settings(&self, n: u64) -> Value {
        let mut settings = self.resource.others.clone();
        for (name, value) in (self.resource.change)(n).as_object().unwrap() {
            settings[name] = value.clone();
        }
        settings
    }

    async fn expect(
        &self,
        status: u16,
        method: Method,
        query: &str,
        header: Option<(&str, &str)>,
        body: &Value,
    ) -> Reply {
        let target = format!("{}{query}", self.resource.path);
        let reply = send(self.nodes[0], &method, &target, header, body).await;
        assert_eq!(reply.status, status, "{method} {target} {header:?} {body}: {reply:?}");
        if status == 412 {
            assert_eq!(reply.body["code"], "precondition-failed", "{method} {target}");
        }
        reply
    }

    /// Reads the resource, which must have the value number `n`.
    async fn expect_value(&self, n: u64) -> Reply {
        let Resource { path, settings, .. } = self.resource;
        let reply = self.expect(200, Method::GET, "", None, &Value::Null).await;
        assert!(
            contains(reply.body.pointer(settings).unwrap(), &self.settings(n)),
            "{path} {n}: {reply:?}"
        );
        assert!(reply.tag.starts_with('"'), "{path} has no ETag");
        reply
    }

    async fn expect_missing(&self, code: &str) {
        for (method, body) in
            [(Method::GET, Value::Null), (Method::PATCH, json!({})), (Method::DELETE, Value::Null)]
        {
            let stale = (method != Method::GET).then_some(("if-match", "\"0\""));
            for header in [None, stale] {
                let reply = self.expect(404, method.clone(), "", header, &body).await;
                assert_eq!(reply.body["code"], code, "{method} {}", self.resource.path);
            }
        }
        self.expect(404, Method::DELETE, "?dry_run=true", None, &Value::Null).await;
    }

    /// Leaves the resource with the value number 1.
    async fn check_creation(&self) {
        let settings = self.settings(1);
        let absent = Some(("if-none-match", "*"));
        if let Lifecycle::Named { list, created, missing, .. } = self.resource.lifecycle {
            self.expect(created, Method::PUT, "?dry_run=true", None, &settings).await;
            self.expect(412, Method::PUT, "", Some(("if-match", "*")), &settings).await;
            self.expect_missing(missing).await;
            let reply = self.expect(created, Method::PUT, "", absent, &settings).await;
            assert_eq!(reply.tag, self.expect_value(1).await.tag, "{}", self.resource.path);
            for (query, status) in [("limit=1", 200), ("limit=0", 400), ("cursor=!", 400)] {
                let target = format!("{list}?{query}");
                let reply = send(self.nodes[0], &Method::GET, &target, None, &Value::Null).await;
                assert_eq!(reply.status, status, "{target}");
            }
        } else {
            self.expect(200, Method::PUT, "", None, &settings).await;
        }
        self.expect(412, Method::PUT, "", absent, &self.settings(2)).await;
    }

    /// Changes the value from number 1 to number 3.
    async fn check_updates(&self) {
        let Resource { path, change, .. } = self.resource;
        let first = self.expect_value(1).await;
        let first_tag = Some(("if-match", first.tag.as_str()));
        for header in [None, first_tag] {
            let returned = self.expect(200, Method::PUT, "", header, &first.body).await;
            assert_eq!(returned.tag, first.tag, "{path} changes if its own document is sent back");
        }

        let planned = self.expect(200, Method::PUT, "?dry_run=true", None, &self.settings(2)).await;
        let patched = self.expect(200, Method::PATCH, "?dry_run", first_tag, &change(2)).await;
        assert_eq!(planned.tag, patched.tag, "{path}");
        for (method, query) in
            [(Method::PUT, ""), (Method::PATCH, ""), (Method::PATCH, "?dry_run=true")]
        {
            self.expect(400, method, query, None, &json!({ "no_such_setting": 1 })).await;
        }
        self.expect(400, Method::PUT, "", Some(("if-match", "")), &self.settings(2)).await;
        assert_eq!(self.expect_value(1).await.tag, first.tag, "{path}");

        let second =
            self.expect(200, Method::PATCH, "?dry_run=0&version=2", None, &change(2)).await;
        assert_eq!(second.tag, self.expect_value(2).await.tag, "{path}");
        assert_eq!(second.tag, planned.tag, "{path} differs from its dry run");
        assert_ne!(second.tag, first.tag, "{path}");
        self.expect(412, Method::PUT, "", first_tag, &self.settings(3)).await;
        self.expect(412, Method::PUT, "?dry_run=true", first_tag, &self.settings(3)).await;
        self.expect(412, Method::PATCH, "", first_tag, &change(3)).await;
        self.expect(412, Method::DELETE, "", first_tag, &Value::Null).await;
        // The tag does not cover the statistics, so a cache must not reuse the response.
        self.expect(200, Method::GET, "", Some(("if-none-match", &second.tag)), &Value::Null).await;
        self.expect_value(2).await;
        self.expect(200, Method::PATCH, "", Some(("if-match", &second.tag)), &change(3)).await;
    }

    /// Leaves the resource with the value number 3.
    async fn check_dry_deletion(&self) {
        let tag = self.expect_value(3).await.tag;
        let deleted = match self.resource.lifecycle {
            Lifecycle::Named { deleted, .. } => deleted,
            Lifecycle::Singleton => 200,
        };
        let null = Value::Null;
        for (status, query, header, body) in [
            (deleted, "?dry_run=true", None, &null),
            (deleted, "?dry_run", Some(("if-match", tag.as_str())), &null),
            (deleted, "?dry_run=1", Some(("idempotency-key", "dry")), &null),
            (412, "?dry_run=true", Some(("if-match", "\"0\"")), &null),
            (400, "?dry_run=All", None, &null),
            (400, "?dryRun=true", None, &null),
            (400, "", Some(("x-dry-run", "true")), &null),
            (400, "", None, &json!({ "dry_run": true })),
        ] {
            self.expect(status, Method::DELETE, query, header, body).await;
            assert_eq!(self.expect_value(3).await.tag, tag, "{} {query}", self.resource.path);
        }
    }

    /// Retries conditional writes that have an `Idempotency-Key`. Leaves the value number 3.
    async fn check_retries(&self) {
        let Resource { path, change, .. } = self.resource;
        let Reply { mut tag, body: stored, .. } = self.expect_value(3).await;
        // A lease may belong to another client, so the coordinator recognizes a retry only by its key.
        let (repeated, reused) = if stored["lease"].is_null() { (200, 412) } else { (412, 422) };
        for (method, n, body) in [(Method::PUT, 2, self.settings(2)), (Method::PATCH, 3, change(3))]
        {
            let headers = [("if-match", tag.as_str()), ("idempotency-key", method.as_str())];
            let first = send(self.nodes[0], &method, path, headers, &body).await;
            let retry = send(self.nodes[0], &method, path, headers, &body).await;
            assert_eq!((first.status, retry.status), (200, 200), "{method} {path}: {retry:?}");
            assert_eq!(retry.tag, first.tag, "{method} {path}");
            // Without a key, the request may be that of another client.
            self.expect(412, method.clone(), "", Some(headers[0]), &body).await;
            let other = send(self.nodes[0], &Method::PUT, path, headers, &self.settings(1)).await;
            assert_eq!(other.status, reused, "{path}: {other:?}");
            tag = self.expect_value(n).await.tag;
        }
        let headers = [("if-none-match", "*"), ("idempotency-key", "create")];
        for (n, status) in [(3, repeated), (1, 412)] {
            let reply = send(self.nodes[0], &Method::PUT, path, headers, &self.settings(n)).await;
            assert_eq!(reply.status, status, "{path}: {reply:?}");
        }
    }

    /// Sends writes with the same `tag` to all nodes at once. Returns the number of the only one that has
    /// succeeded, or `None` if a leader change has left an outcome unknown.
    async fn race(&self, tag: &str) -> Option<u64> {
        let Resource { path, change, .. } = self.resource;
        let write = async |n: u64| {
            let node = self.nodes[usize::try_from(n).unwrap() % self.nodes.len()];
            let (method, body) = if n.is_multiple_of(2) {
                (Method::PUT, self.settings(n))
            } else {
                (Method::PATCH, change(n))
            };
            (n, send(node, &method, path, Some(("if-match", tag)), &body).await)
        };
        let replies: [(u64, Reply); 6] =
            tokio::join!(write(4), write(5), write(6), write(7), write(8), write(9)).into();
        let count = |status| replies.iter().filter(|(_, reply)| reply.status == status).count();
        assert!(count(200) <= 1 && count(200) + count(504) >= 1, "{path}: {replies:?}");
        assert_eq!(count(200) + count(412) + count(504), replies.len(), "{path}: {replies:?}");
        replies.iter().find(|(_, reply)| reply.status == 200).map(|(n, _)| *n)
    }

    /// Changes the value from number 3, and deletes the resource.
    async fn check_race_and_deletion(&self) {
        let winner = self.race(&self.expect_value(3).await.tag).await.expect("one write succeeds");
        // The first node may be a gateway that has not seen the write of the other one yet.
        let path = self.resource.path;
        eventually("the write is visible", async || {
            let reply = send(self.nodes[0], &Method::GET, path, None, &Value::Null).await;
            contains(reply.body.pointer(self.resource.settings).unwrap(), &self.settings(winner))
        })
        .await;
        let tag = self.expect_value(winner).await.tag;
        let header = Some(("if-match", tag.as_str()));
        if let Lifecycle::Named { deleted, missing, .. } = self.resource.lifecycle {
            self.expect(deleted, Method::DELETE, "", header, &Value::Null).await;
            self.expect_missing(missing).await;
        } else {
            let reset = self.expect(200, Method::DELETE, "", header, &Value::Null).await;
            assert_eq!(reset.body["overridden"], false, "{path}");
        }
    }
}

/// Checks that the table has exactly the writable paths of a service, and that they declare the options.
async fn check_document(node: &Node, resources: &[Resource]) {
    let service = node.service();
    let document: Value = ok(node.get("/openapi.json")).await.json().await.unwrap();
    let paths = document["paths"].as_object().unwrap();
    let writable = paths.iter().filter(|(path, item)| {
        path.starts_with("/v1/") && (item["put"].is_object() || item["patch"].is_object())
    });
    let writable: BTreeSet<&str> = writable.map(|(path, _)| path.as_str()).collect();
    let own = || resources.iter().filter(|resource| resource.service == service);
    let mut listed: BTreeSet<&str> = own().map(|resource| resource.pattern).collect();
    listed.extend(EXEMPT.iter().filter(|exempt| exempt.0 == service).map(|exempt| exempt.1));
    assert_eq!(writable, listed, "each resource of the {service} needs a row in `resources.rs`");
    for Resource { pattern, .. } in own() {
        let item = &paths[*pattern];
        assert!(item["get"]["responses"]["200"]["headers"]["ETag"].is_object(), "{pattern}");
        for method in ["put", "patch", "delete"] {
            assert!(item[method]["responses"]["412"].is_object(), "{method} {pattern}");
        }
    }
    let operations = paths.values().flat_map(|item| item.as_object().unwrap().values());
    let ids: Vec<_> = operations.map(|operation| operation["operationId"].to_string()).collect();
    assert_eq!(BTreeSet::from_iter(&ids).len(), ids.len(), "the {service} repeats an operation ID");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_resource_follows_conventions() {
    let coordinator = Node::start("coordinator").await;
    let settings = format!("[coordinator]\nendpoints = [{:?}]\n", coordinator.url(""));
    let broker = Node::start("broker").await;
    let gateways = [
        Node::start_gateway("gateway-1", &settings).await,
        Node::start_gateway("gateway-2", &settings).await,
    ];
    let (primary, replica) = node::pair().await;
    for parent in PARENTS {
        ok(broker.put(parent)).await;
    }
    let resources = resources::all();
    for node in [&coordinator, &broker, &gateways[0], &primary] {
        check_document(node, &resources).await;
    }
    for resource in &resources {
        let mut nodes = vec![&coordinator, &broker, &gateways[0], &gateways[1], &primary, &replica];
        nodes.retain(|node| node.service() == resource.service);
        let subject = Subject { resource, nodes };
        subject.check_creation().await;
        subject.check_updates().await;
        subject.check_dry_deletion().await;
        subject.check_retries().await;
        subject.check_race_and_deletion().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conditional_writes_through_different_brokers_do_not_overwrite_each_other() {
    let brokers = node::trio_of("broker", "").await;
    for parent in PARENTS {
        ok(brokers[0].put(parent)).await;
    }
    for resource in &resources::of_broker() {
        let subject = Subject { resource, nodes: brokers.iter().collect() };
        let created = ok(brokers[0].put(resource.path).json(&subject.settings(1))).await;
        subject.race(created.headers()["etag"].to_str().unwrap()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn put_succeeds_although_resource_is_deleted_concurrently() {
    let broker = Node::start("broker").await;
    for parent in PARENTS {
        ok(broker.put(parent)).await;
    }
    for resource in &resources::of_broker() {
        let subject = Subject { resource, nodes: vec![&broker] };
        let path = resource.path;
        let write = async {
            for n in (1..=9).cycle().take(30) {
                let settings = subject.settings(n);
                let reply = send(&broker, &Method::PUT, path, None, &settings).await;
                assert!(matches!(reply.status, 200 | 201), "{path}: {reply:?}");
                assert!(reply.tag.starts_with('"'), "{path}: {reply:?}");
                let returned = reply.body.pointer(resource.settings).unwrap();
                let is_reset = matches!(resource.lifecycle, Lifecycle::Singleton);
                assert!(is_reset || contains(returned, &settings), "{path}: {reply:?}");
            }
        };
        let delete = async {
            loop {
                send(&broker, &Method::DELETE, path, None, &Value::Null).await;
            }
        };
        tokio::select! {
            () = write => {}
            () = delete => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn route_that_is_already_applied_is_not_stored_again() {
    let coordinator = Node::start("coordinator").await;
    let settings = format!("[coordinator]\nendpoints = [{:?}]\n", coordinator.url(""));
    let gateway = Node::start_gateway("gateway-1", &settings).await;
    let route = json!({ "match": { "path_prefix": "/shop" }, "service": "shop" });
    let headers = [("if-none-match", "*"), ("idempotency-key", "create")];
    let mut revisions = Vec::new();
    for status in [201, 200] {
        let reply = send(&gateway, &Method::PUT, "/v1/routes/shop", headers, &route).await;
        assert_eq!(reply.status, status, "{reply:?}");
        let stored = ok(coordinator.get("/v1/kv/quartet/routes/shop")).await;
        revisions.push(stored.headers()["etag"].clone());
    }
    assert_eq!(revisions[0], revisions[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn binding_can_be_posted_as_it_was_returned() {
    let broker = Node::start("broker").await;
    for parent in PARENTS {
        ok(broker.put(parent)).await;
    }
    let post = async |exchange: &str, body: &Value| {
        let target = format!("/v1/exchanges/{exchange}/bindings");
        send(&broker, &Method::POST, &target, None, body).await
    };
    let created = post("parent", &json!({ "destination": "parent", "routing_key": "k" })).await;
    let again = post("parent", &created.body).await;
    assert_eq!((created.status, again.status), (201, 200), "{again:?}");
    assert_eq!(again.body, created.body);
    assert_eq!(post("amq.direct", &created.body).await.status, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn conditional_creation_reveals_webhook_secret_without_changing_tag() {
    let broker = Node::start("broker").await;
    ok(broker.put("/v1/topics/t")).await;
    let path = "/v1/topics/t/subscriptions/hook";
    let settings = json!({ "push": { "url": "https://hooks.example/a" } });
    let created = send(&broker, &Method::PUT, path, Some(("if-none-match", "*")), &settings).await;
    assert!(created.body["config"]["push"]["secret"].is_string(), "{created:?}");
    assert_eq!(send(&broker, &Method::GET, path, None, &Value::Null).await.tag, created.tag);
}
