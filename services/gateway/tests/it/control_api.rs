//! The gateway's own API: `/v1/rpc`, `/v1/methods` and `/v1/routes`.

use api::gateway::{MethodList, RouteList, RpcResponse, RpcStatus};
use chassis::testing::Running;
use gateway::Config;
use testkit::{FakeEtcd, eventually};

use crate::discovery;
use crate::support::{Backend, Reply, gateway, gateway_with, http, problem};

async fn send(
    gateway: &Running<Config>,
    method: &str,
    path: &str,
    body: &str,
) -> reqwest::Response {
    let request = http().request(method.parse().unwrap(), format!("{}{path}", gateway.url));
    let request = request.header("content-type", "application/json").body(body.to_owned());
    request.send().await.unwrap()
}

async fn rpc(gateway: &Running<Config>, call: &str) -> (u16, RpcResponse) {
    let response = send(gateway, "POST", "/v1/rpc", call).await;
    let status = response.status().as_u16();
    let text = response.text().await.unwrap();
    (status, serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}")))
}

fn data(response: &RpcResponse) -> &str {
    response.data.as_ref().map_or("null", |data| data.get())
}

#[tokio::test]
async fn echo_returns_its_data_verbatim() {
    let gateway = gateway(&[]).await;
    let response = send(
        &gateway,
        "POST",
        "/v1/rpc",
        r#"{"id":"7","method":"echo","data":{"n": 1.00, "s":"ü"}}"#,
    )
    .await;
    assert_eq!(response.status(), 200);
    let text = response.text().await.unwrap();
    assert!(
        text.starts_with(
            r#"{"id":"7","status":"ok","data":{"n": 1.00, "s":"ü"},"error":null,"timestamp":"20"#
        ),
        "{text}"
    );
    let (_, number) = rpc(&gateway, r#"{"id":7,"method":"echo"}"#).await;
    assert_eq!((serde_json::to_string(&number.id).unwrap().as_str(), data(&number)), ("7", "null"));
}

#[tokio::test]
async fn unknown_method_returns_404() {
    let gateway = gateway(&[]).await;
    let (status, response) = rpc(&gateway, r#"{"id":"1","method":"nope"}"#).await;
    assert_eq!((status, response.status), (404, RpcStatus::Error));
    let error = response.error.unwrap();
    assert!(error.starts_with("method nope not found"), "{error}");
    assert_eq!(response.code.as_deref(), Some("method-not-found"));
}

#[tokio::test]
async fn malformed_call_returns_problem_with_detail() {
    let gateway = gateway(&[]).await;
    for (body, status, code) in [
        ("", 400, "invalid-json"),
        ("{", 400, "invalid-json"),
        ("[]", 400, "invalid-json"),
        ("7", 400, "invalid-json"),
        (r#"{"id":"1"}"#, 400, "invalid-json"),
        (r#"{"method":7}"#, 400, "invalid-json"),
        (r#"{"id":{},"method":"echo"}"#, 400, "invalid-json"),
        (r#"{"method":"echo","dta":1}"#, 400, "invalid-json"),
        ("\u{0}\u{1}", 400, "invalid-json"),
    ] {
        let response = send(&gateway, "POST", "/v1/rpc", body).await;
        assert_eq!(response.status(), status, "{body:?}");
        let problem = problem(response).await;
        assert_eq!(problem.code, code, "{body:?}");
        assert!(!problem.detail.is_empty());
        assert!(!problem.detail.contains("Rpc"), "{}", problem.detail);
    }
    let binary = http()
        .post(format!("{}/v1/rpc", gateway.url))
        .header("content-type", "application/json")
        .body(vec![0xff, 0xfe])
        .send();
    assert_eq!(binary.await.unwrap().status(), 400);
    let text = http()
        .post(format!("{}/v1/rpc", gateway.url))
        .header("content-type", "text/plain")
        .body(r#"{"method":"echo"}"#)
        .send();
    assert_eq!(text.await.unwrap().status(), 415);
    let get = http().get(format!("{}/v1/rpc", gateway.url)).send().await.unwrap();
    assert_eq!(get.status(), 405);
    assert_eq!(problem(get).await.code, "method-not-allowed");
}

#[tokio::test]
async fn invalid_data_for_built_in_method_returns_400() {
    let gateway = gateway(&[]).await;
    for call in [
        r#"{"method":"kv.get"}"#,
        r#"{"method":"kv.get","data":{}}"#,
        r#"{"method":"kv.get","data":{"key":1}}"#,
        r#"{"method":"kv.get","data":{"key":""}}"#,
        r#"{"method":"kv.put","data":{"key":"k"}}"#,
        r#"{"method":"queue.send","data":{"data":1}}"#,
        r#"{"method":"topic.publish","data":"x"}"#,
    ] {
        let (status, response) = rpc(&gateway, call).await;
        assert_eq!((status, response.status), (400, RpcStatus::Error), "{call}");
        assert_eq!(response.code.as_deref(), Some("invalid-request"), "{call}");
    }
    let (status, response) = rpc(&gateway, r#"{"method":"kv.get","data":{"key":"k"}}"#).await;
    assert_eq!((status, response.code.as_deref()), (503, Some("no-endpoint")));
}

#[tokio::test]
async fn built_in_methods_call_their_services() {
    let broker = Backend::start(|received| match received.request_line().contains("/queues/") {
        true => json(201, r#"{"count":1,"ids":["a"],"deduplicated":0}"#),
        false => json(201, r#"[{"partition":0,"count":1,"first":4,"last":4}]"#),
    })
    .await;
    let replica = Backend::start(|received| match received.request_line().starts_with("PUT") {
        true => Reply::Bytes(
            b"HTTP/1.1 200 OK\r\netag: \"3\"\r\nx-session: 1:3\r\nx-acked-by: 2\r\n\
              content-length: 0\r\n\r\n"
                .to_vec(),
        ),
        false => Reply::Bytes(
            b"HTTP/1.1 200 OK\r\netag: \"3\"\r\ncontent-type: application/json\r\n\
              content-length: 9\r\n\r\n{\"a\": 1.0}"[..]
                .to_vec(),
        ),
    })
    .await;
    let gateway = gateway_with(&[&broker], |config| {
        let endpoints = vec![replica.url.clone()];
        let endpoints = gateway::Endpoints { endpoints, ..gateway::Endpoints::default() };
        config.upstreams.insert("replica".into(), endpoints);
    })
    .await;
    let call = r#"{"method":"queue.send","data":{"queue":"jobs","data":{"n":1},"priority":7}}"#;
    let (status, response) = rpc(&gateway, call).await;
    assert_eq!((status, data(&response)), (200, r#"{"count":1,"ids":["a"],"deduplicated":0}"#));
    let call = r#"{"method":"topic.publish","data":{"topic":"t","data":"x","key":"k"}}"#;
    let (status, response) = rpc(&gateway, call).await;
    assert_eq!((status, response.status), (200, RpcStatus::Ok));
    let received = broker.received();
    assert_eq!(received[0].request_line(), "POST /v1/queues/jobs/messages HTTP/1.1");
    assert_eq!(received[0].body, br#"{"data":{"n":1},"priority":7}"#);
    assert_eq!(received[0].header("content-type"), ["application/x-ndjson"]);
    assert_eq!(received[1].body, br#"{"data":"x","key":"k"}"#);

    let call = r#"{"method":"kv.put","data":{"key":"a b","value":"blue"}}"#;
    let (status, response) = rpc(&gateway, call).await;
    assert_eq!(status, 200);
    assert!(data(&response).contains(r#""acked_by":2"#), "{}", data(&response));
    let received = replica.received();
    assert_eq!(received[0].request_line(), "PUT /v1/kv/a%20b HTTP/1.1");
    assert_eq!(received[0].body, b"blue");
}

fn json(status: u16, body: &str) -> Reply {
    let len = body.len();
    Reply::Bytes(
        format!(
            "HTTP/1.1 {status} x\r\ncontent-type: application/json\r\ncontent-length: {len}\r\n\r\n\
             {body}"
        )
        .into_bytes(),
    )
}

#[tokio::test]
async fn service_problem_becomes_call_error() {
    let broker = Backend::start(|_| {
        let body = r#"{"type":"urn:quartet:problem:queue-full","title":"t","status":429,
                       "detail":"receive some first","code":"queue-full"}"#;
        let len = body.len();
        Reply::Bytes(
            format!(
                "HTTP/1.1 429 x\r\ncontent-type: application/problem+json\r\nretry-after: 3\r\n\
                 content-length: {len}\r\n\r\n{body}"
            )
            .into_bytes(),
        )
    })
    .await;
    let gateway = gateway(&[&broker]).await;
    let call = r#"{"id":1,"method":"queue.send","data":{"queue":"q","data":1}}"#;
    let response = send(&gateway, "POST", "/v1/rpc", call).await;
    assert_eq!(response.status(), 429);
    assert_eq!(response.headers()["retry-after"], "3");
    let response: RpcResponse = serde_json::from_str(&response.text().await.unwrap()).unwrap();
    assert_eq!(response.status, RpcStatus::Error);
    assert_eq!(response.error.as_deref(), Some("receive some first"));
    assert_eq!(response.code.as_deref(), Some("queue-full"));
    assert_eq!(broker.received().len(), 1, "a send without a key is not retried");
}

#[tokio::test]
async fn plain_404_from_service_is_reported_as_not_found() {
    let broker = Backend::start(|_| Reply::status("404 Not Found", "no such thing")).await;
    let gateway = gateway(&[&broker]).await;
    let call = r#"{"method":"queue.send","data":{"queue":"q","data":1}}"#;
    let (status, response) = rpc(&gateway, call).await;
    assert_eq!((status, response.code.as_deref()), (404, Some("not-found")));
    assert_eq!(data(&response), r#""no such thing""#);
}

#[tokio::test]
async fn registered_method_is_durable_shared_and_removable() {
    let etcd = FakeEtcd::start().await;
    let backend = Backend::start(|_| json(200, r#"{"price": 1.50}"#)).await;
    etcd.register("pricing", "pricing-1", &backend.url);
    let one = discovery::gateway(&etcd).await;
    let two = discovery::gateway(&etcd).await;
    let spec = r#"{"service":"pricing","path":"/v1/price/{sku}","http_method":"GET"}"#;
    let created = send(&one, "PUT", "/v1/methods/price", spec).await;
    assert_eq!(created.status(), 201);
    assert!(etcd.get("quartet/methods/price").unwrap().contains("/v1/price/{sku}"));
    let call = r#"{"id":"1","method":"price","data":{"sku":"a/b","currency":"EUR"}}"#;
    let (status, response) = rpc(&one, call).await;
    assert_eq!((status, data(&response)), (200, r#"{"price": 1.50}"#));
    let received = backend.only_request();
    assert_eq!(received.request_line(), "GET /v1/price/a%2Fb?currency=EUR HTTP/1.1");
    eventually("the other gateway has the method", async || {
        (rpc(&two, call).await.0 == 200).then_some(())
    })
    .await;
    // The idempotency key is forwarded, so that the service can detect retries.
    for _ in 0..2 {
        let call = http().post(format!("{}/v1/rpc", one.url)).header("idempotency-key", "k");
        let call = call
            .header("content-type", "application/json")
            .body(r#"{"method":"price","data":{"sku":"a"}}"#);
        assert_eq!(call.send().await.unwrap().status(), 200);
        assert_eq!(backend.received().last().unwrap().header("idempotency-key"), ["k"]);
    }
    let list = http().get(format!("{}/v1/methods", two.url)).send().await.unwrap();
    let list: MethodList = serde_json::from_str(&list.text().await.unwrap()).unwrap();
    let names: Vec<_> = list.methods.iter().map(|method| method.name.as_str()).collect();
    assert_eq!(names, ["echo", "kv.get", "kv.put", "queue.send", "topic.publish", "price"]);
    assert_eq!(send(&one, "PUT", "/v1/methods/price", spec).await.status(), 200);
    assert_eq!(send(&one, "DELETE", "/v1/methods/price", "").await.status(), 204);
    assert_eq!(send(&one, "DELETE", "/v1/methods/price", "").await.status(), 404);
    assert_eq!(rpc(&one, call).await.0, 404);
}

#[tokio::test]
async fn invalid_methods_and_routes_are_rejected() {
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let long = "n".repeat(129);
    for (path, body, status) in [
        ("/v1/methods/m", "{}", 400),
        ("/v1/methods/m", r#"{"service":"s","path":"p"}"#, 400),
        ("/v1/methods/m", r#"{"service":"s","path":"/a/../b"}"#, 400),
        ("/v1/methods/m", r#"{"service":"s","path":"/{"}"#, 400),
        ("/v1/methods/m", r#"{"service":"a b","path":"/p"}"#, 400),
        ("/v1/methods/m", r#"{"service":"s","path":"/p","timeout_ms":0}"#, 400),
        ("/v1/methods/m", r#"{"service":"s","path":"/p","timeout_ms":-1}"#, 400),
        ("/v1/methods/m", r#"{"service":"s","path":"/p","http_method":"BREW"}"#, 400),
        ("/v1/methods/m", r#"{"service":"s","path":"/p","htp_method":"GET"}"#, 400),
        ("/v1/methods/echo", r#"{"service":"s","path":"/p"}"#, 409),
        ("/v1/methods/a%20b", r#"{"service":"s","path":"/p"}"#, 400),
        (&format!("/v1/methods/{long}"), r#"{"service":"s","path":"/p"}"#, 400),
        ("/v1/methods/%ff", r#"{"service":"s","path":"/p"}"#, 400),
        ("/v1/routes/r", r#"{"match":{},"service":"s"}"#, 400),
        ("/v1/routes/r", r#"{"match":{"path_prefix":"/broker"},"service":"s"}"#, 400),
        ("/v1/routes/r", r#"{"match":{"path_prefix":"/a"},"endpoints":["ftp://x"]}"#, 400),
    ] {
        let response = send(&gateway, "PUT", path, body).await;
        assert_eq!(response.status(), status, "{path} {body}");
        assert!(!problem(response).await.detail.is_empty(), "{path} {body}");
    }
}

#[tokio::test]
async fn registration_without_coordinator_returns_503() {
    let gateway = gateway(&[]).await;
    let response =
        send(&gateway, "PUT", "/v1/methods/m", r#"{"service":"broker","path":"/x"}"#).await;
    assert_eq!(response.status(), 503);
    let problem = problem(response).await;
    assert!(problem.detail.contains("coordinator.endpoints"), "{}", problem.detail);
    let list = http().get(format!("{}/v1/methods", gateway.url)).send().await.unwrap();
    assert_eq!(list.status(), 200);
}

#[tokio::test]
async fn routes_take_effect_and_are_removed_immediately() {
    let etcd = FakeEtcd::start().await;
    let shop = Backend::always("shop").await;
    let own = Backend::always("own").await;
    etcd.register("shop", "shop-1", &shop.url);
    let gateway = discovery::gateway(&etcd).await;
    let by_service = r#"{"match":{"path_prefix":"/shop"},"service":"shop","strip_prefix":true}"#;
    assert_eq!(send(&gateway, "PUT", "/v1/routes/shop", by_service).await.status(), 201);
    let by_endpoint = format!(
        r#"{{"match":{{"path_prefix":"/shop/own","methods":["GET"]}},"endpoints":["{}"],
            "policy":{{"retries":0,"timeout_ms":1000,"balance":"round_robin"}}}}"#,
        own.url
    );
    assert_eq!(send(&gateway, "PUT", "/v1/routes/own", &by_endpoint).await.status(), 201);
    let text = async |path: &str| send(&gateway, "GET", path, "").await.text().await.unwrap();
    assert_eq!(text("/shop/a?b").await, "shop");
    assert_eq!(text("/shop/own/c").await, "own");
    assert_eq!(shop.only_request().request_line(), "GET /a?b HTTP/1.1");
    assert_eq!(own.only_request().request_line(), "GET /shop/own/c HTTP/1.1");
    // Paths that an upstream might normalize differently are not forwarded.
    for bad in ["/shop//x", "/shop/%2fown", "/shop/a%00"] {
        let mut raw = crate::support::raw::RawClient::connect(&gateway.url).await;
        raw.send(crate::support::raw::get(bad, "")).await;
        assert_eq!(crate::support::raw::status(&raw.read_to_end().await), 400, "{bad}");
    }
    let list = text("/v1/routes").await;
    let list: RouteList = serde_json::from_str(&list).unwrap();
    assert_eq!(list.routes.len(), 2);
    assert_eq!(send(&gateway, "DELETE", "/v1/routes/own", "").await.status(), 204);
    assert_eq!(text("/shop/own/c").await, "shop");
    assert_eq!(send(&gateway, "GET", "/v1/routes/own", "").await.status(), 404);
}

#[tokio::test]
async fn route_to_gateway_itself_is_detected_as_loop() {
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let route = format!(r#"{{"match":{{"path_prefix":"/loop"}},"endpoints":["{}"]}}"#, gateway.url);
    assert_eq!(send(&gateway, "PUT", "/v1/routes/loop", &route).await.status(), 201);
    let response = send(&gateway, "POST", "/loop", "x").await;
    assert_eq!(response.status(), 502);
    assert!(problem(response).await.detail.contains("routing loop"));
}

#[tokio::test]
async fn openapi_document_lists_every_path() {
    let gateway = gateway(&[]).await;
    let text = http().get(format!("{}/openapi.json", gateway.url)).send().await.unwrap();
    let document: serde_json::Value = serde_json::from_str(&text.text().await.unwrap()).unwrap();
    for path in [
        "/v1/rpc",
        "/v1/methods",
        "/v1/methods/{name}",
        "/v1/routes",
        "/v1/routes/{name}",
        "/v1/upstreams",
        "/v1/services",
    ] {
        assert!(document["paths"][path].is_object(), "{path}");
    }
    let schemas = document["components"]["schemas"].as_object().unwrap();
    for schema in ["RpcRequest", "RpcResponse", "MethodSpec", "RouteSpec", "UpstreamList"] {
        assert!(schemas.contains_key(schema), "{schema}: {:?}", schemas.keys());
    }
}

#[tokio::test]
async fn batch_responses_keep_request_order() {
    let replica = Backend::start(|received| {
        let key = received.request_line().split(' ').nth(1).unwrap().to_owned();
        assert!(received.header("idempotency-key")[0].starts_with("b."), "{}", received.head);
        Reply::ok(&key)
    })
    .await;
    let gateway = gateway_with(&[], |config| {
        let endpoints = gateway::Endpoints {
            endpoints: vec![replica.url.clone()],
            ..gateway::Endpoints::default()
        };
        config.upstreams.insert("replica".into(), endpoints);
    })
    .await;
    let call = |id: usize| format!(r#"{{"id":{id},"method":"kv.get","data":{{"key":"k{id}"}}}}"#);
    let mut calls: Vec<String> = (0..40).map(call).collect();
    calls.push(r#"{"id":"last","method":"nope"}"#.to_owned());
    let batch = async |text: String| {
        let request = http().post(format!("{}/v1/rpc", gateway.url)).header("idempotency-key", "b");
        request.header("content-type", "application/json").body(text).send().await.unwrap()
    };
    let response = batch(format!("[{}]", calls.join(","))).await;
    assert_eq!(response.status(), 200);
    let responses: Vec<RpcResponse> =
        serde_json::from_str(&response.text().await.unwrap()).unwrap();
    assert_eq!(responses.len(), 41);
    for (index, response) in responses[..40].iter().enumerate() {
        assert_eq!(serde_json::to_string(&response.id).unwrap(), index.to_string());
        assert!(data(response).contains(&format!("/k{index}")), "{}", data(response));
    }
    assert_eq!(responses[40].code.as_deref(), Some("method-not-found"));
    for bad in [format!("[{}]", vec![call(1); 101].join(",")), "[[1]]".into(), "[7]".into()] {
        assert_eq!(problem(batch(bad).await).await.code, "invalid-json");
    }
}

#[tokio::test]
async fn data_that_violates_schema_does_not_reach_service() {
    let etcd = FakeEtcd::start().await;
    let pricing = Backend::always("1").await;
    etcd.register("pricing", "one", &pricing.url);
    let gateway = discovery::gateway(&etcd).await;
    let method =
        |schema: &str| format!(r#"{{"service":"pricing","path":"/p","data_schema":{schema}}}"#);
    let rejected = send(&gateway, "PUT", "/v1/methods/price", &method(r#"{"type":"x"}"#)).await;
    assert_eq!(rejected.status(), 400);
    assert!(problem(rejected).await.detail.contains("data_schema/type"));
    let schema = r#"{"type":"object","required":["sku"]}"#;
    let stored = send(&gateway, "PUT", "/v1/methods/price", &method(schema)).await;
    assert_eq!(stored.status(), 201);
    let (status, response) = rpc(&gateway, r#"{"method":"price","data":{"sk":1}}"#).await;
    assert_eq!((status, response.code.as_deref()), (400, Some("invalid-request")));
    assert!(response.error.unwrap().contains("sku"));
    assert!(pricing.received().is_empty());
    let call = r#"{"method":"price","data":{"sku":"a"}}"#;
    eventually("a valid call succeeds", async || {
        (rpc(&gateway, call).await.0 == 200).then_some(())
    })
    .await;
}
