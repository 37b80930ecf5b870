//! Editing and listing routes and methods, and `PATCH` through the proxy.

use chassis::testing::Running;
use futures_util::future::join_all;
use gateway::Config;
use http::Method;
use serde_json::{Value, json};
use testkit::{FakeEtcd, eventually};

use crate::discovery::gateway;
use crate::support::{Backend, http};

const ROUTE: &str = "/v1/routes/shop";

async fn send(gateway: &Running<Config>, method: Method, path: &str, body: Value) -> (u16, Value) {
    let kind = if method == Method::PATCH { "merge-patch+json" } else { "json" };
    let request = http().request(method, format!("{}{path}", gateway.url));
    let request = request.header("content-type", format!("application/{kind}"));
    let response = request.body(body.to_string()).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

async fn read(gateway: &Running<Config>, path: &str) -> Value {
    http().get(format!("{}{path}", gateway.url)).send().await.unwrap().json().await.unwrap()
}

fn route() -> Value {
    json!({
        "match": {"path_prefix": "/shop"}, "service": "shop", "strip_prefix": true,
        "policy": {"retries": 1, "hedge": true},
    })
}

fn stored(etcd: &FakeEtcd) -> Value {
    serde_json::from_str(&etcd.get("quartet/routes/shop").unwrap()).unwrap()
}

#[tokio::test]
async fn put_without_body_only_creates() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    let put = async |path: &str| {
        let mut request = http().put(format!("{}{path}", gateway.url));
        if path == ROUTE {
            request = request.header("x-replace-fields", "policy");
        }
        let response = request.send().await.unwrap();
        (response.status().as_u16(), response.json::<Value>().await.unwrap())
    };
    for (path, status_if_missing, settings) in [
        (ROUTE, 400, route()),
        ("/v1/methods/buy", 400, json!({"service": "shop", "path": "/buy"})),
        ("/v1/sites/shop.example", 201, json!({"response_headers": {"x-shop": "1"}})),
    ] {
        assert_eq!(put(path).await.0, status_if_missing, "{path}");
        let (status, view) = send(&gateway, Method::PUT, path, settings).await;
        assert!(matches!(status, 200 | 201), "{path}: {view}");
        assert_eq!(put(path).await, (200, view.clone()), "{path}");
        assert_eq!(read(&gateway, path).await, view, "{path}");
    }
}

#[tokio::test]
async fn route_patch_keeps_other_fields_and_put_replaces() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    let (_, mut expected) = send(&gateway, Method::PUT, ROUTE, route()).await;
    let patch = json!({"policy": {"timeout_ms": 2000, "hedge": null}});
    expected["policy"] = json!({"retries": 1, "timeout_ms": 2000});
    assert_eq!(send(&gateway, Method::PATCH, ROUTE, patch).await, (200, expected.clone()));
    let read = http().get(format!("{}{ROUTE}", gateway.url)).send().await.unwrap();
    assert_eq!(read.json::<Value>().await.unwrap(), expected);
    let (_, replaced) = send(&gateway, Method::PUT, ROUTE, route()).await;
    assert_eq!(replaced["policy"], route()["policy"]);
}

#[tokio::test]
async fn edited_response_to_get_is_accepted_by_put() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    let method = json!({"service": "shop", "path": "/p"});
    for (path, spec) in [(ROUTE, route()), ("/v1/methods/price", method)] {
        send(&gateway, Method::PUT, path, spec).await;
        let mut view = read(&gateway, path).await;
        view["service"] = json!("other");
        assert_eq!(send(&gateway, Method::PUT, path, view.clone()).await, (200, view.clone()));
        assert_eq!(send(&gateway, Method::PUT, &format!("{path}2"), view).await.0, 400);
    }
}

#[tokio::test]
async fn openapi_views_have_typed_settings() {
    let gateway = crate::support::gateway(&[]).await;
    let schemas = &read(&gateway, "/openapi.json").await["components"]["schemas"];
    for view in ["RouteView", "MethodView"] {
        let properties = &schemas[view]["properties"];
        assert!(properties["name"].is_object() && properties["service"].is_object(), "{view}");
    }
    let client = &schemas["RateKey"]["oneOf"][1];
    assert_eq!(client["enum"], json!(["client"]));
    assert_eq!(client["x-enum-varnames"], json!(["RateKeyClient"]));
}

#[tokio::test]
async fn route_that_can_never_work_is_rejected_with_cause() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    for (field, value, cause) in [
        ("endpoints", json!(["shop:9000"]), "the scheme is missing"),
        ("endpoints", json!(["grpc://shop:9000"]), "must be `http` or `https`"),
        ("rewrite", json!({"host": "shop:99999"}), "from 1 to 65535"),
        ("endpoints", json!(["http://10.0.0.256:80"]), "invalid address"),
        ("match", json!({"host": "a", "headers": {"x-tier": "gold "}}), "whitespace"),
    ] {
        let mut route = json!({"match": {"host": "a"}, "endpoints": ["http://shop:9000"]});
        route[field] = value;
        let (status, problem) = send(&gateway, Method::PUT, ROUTE, route).await;
        assert!(status == 400 && problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    }
}

#[tokio::test]
async fn pages_of_every_list_have_each_item_once() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    for name in ["a", "z"] {
        etcd.register(name, "1", "http://127.0.0.1:9");
        send(&gateway, Method::PUT, &format!("/v1/routes/{name}"), route()).await;
        let method = json!({"service": name, "path": "/p"});
        send(&gateway, Method::PUT, &format!("/v1/methods/{name}"), method).await;
    }
    for (list, field, key) in [
        ("routes", "routes", "name"),
        ("methods", "methods", "name"),
        ("services", "services", "service"),
        ("upstreams", "upstreams", "service"),
        ("availability", "services", "service"),
    ] {
        let names = |page: &Value| -> Vec<Value> {
            page[field].as_array().unwrap().iter().map(|item| item[key].clone()).collect()
        };
        let path = format!("/v1/{list}");
        let complete = async || {
            let all = names(&read(&gateway, &path).await);
            Some(all).filter(|all| all.contains(&json!("a")) && all.contains(&json!("z")))
        };
        let all = eventually("the list is complete", complete).await;
        let mut paged = Vec::new();
        let mut cursor = Some(String::new());
        while let Some(after) = cursor {
            let page = read(&gateway, &format!("{path}?limit=1&cursor={after}")).await;
            assert_eq!(names(&page).len(), 1, "{page}");
            paged.extend(names(&page));
            cursor = page["cursor"].as_str().map(str::to_owned);
        }
        assert_eq!(paged, all, "{list}");
    }
}

#[tokio::test]
async fn method_patch_keeps_other_fields() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    let path = "/v1/methods/price";
    let patch = json!({"timeout_ms": 500});
    let (status, problem) = send(&gateway, Method::PATCH, path, patch.clone()).await;
    assert_eq!((status, &problem["code"]), (404, &json!("method-not-found")));
    let method = json!({"service": "pricing", "path": "/p", "http_method": "GET"});
    let (_, mut expected) = send(&gateway, Method::PUT, path, method).await;
    expected["timeout_ms"] = json!(500);
    assert_eq!(send(&gateway, Method::PATCH, path, patch.clone()).await, (200, expected));
    assert_eq!(send(&gateway, Method::PATCH, "/v1/methods/echo", patch).await.0, 409);
}

#[tokio::test]
async fn invalid_patch_names_field_and_changes_nothing() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    assert_eq!(send(&gateway, Method::PATCH, ROUTE, route()).await.0, 404);
    send(&gateway, Method::PUT, ROUTE, route()).await;
    let before = stored(&etcd);
    for (patch, field) in [
        (json!({"policy": {"retries": 6}}), "policy.retries"),
        (json!({"policy": {"retries": "x"}}), "policy.retries"),
        (json!({"compres": null}), "compres"),
        (json!({"service": null}), "`service`"),
    ] {
        let (status, problem) = send(&gateway, Method::PATCH, ROUTE, patch).await;
        assert_eq!(status, 400, "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(field), "{problem}");
    }
    assert_eq!(stored(&etcd), before);
}

#[tokio::test]
async fn concurrent_patches_on_two_gateways_all_take_effect() {
    let etcd = FakeEtcd::start().await;
    let gateways = [gateway(&etcd).await, gateway(&etcd).await];
    send(&gateways[0], Method::PUT, ROUTE, route()).await;
    let patches = (0..12).map(|n| {
        let patch = json!({"match": {"headers": {format!("x-{n}"): "*"}}});
        send(&gateways[n % 2], Method::PATCH, ROUTE, patch)
    });
    for (status, body) in join_all(patches).await {
        assert_eq!(status, 200, "{body}");
    }
    assert_eq!(stored(&etcd)["match"]["headers"].as_object().unwrap().len(), 12);
}

#[tokio::test]
async fn patch_keeps_fields_of_newer_versions() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    let mut newer = route();
    newer["policy"]["new_field"] = json!(7);
    etcd.put("quartet/routes/shop", &newer.to_string());
    assert_eq!(send(&gateway, Method::PATCH, ROUTE, json!({"compress": true})).await.0, 200);
    newer["compress"] = json!(true);
    assert_eq!(stored(&etcd), newer);
}

#[tokio::test]
async fn proxied_patch_passes_cors_and_reaches_upstream() {
    let etcd = FakeEtcd::start().await;
    let backend = Backend::always("{}").await;
    let gateway = gateway(&etcd).await;
    let route = json!({
        "match": {"path_prefix": "/shop", "methods": ["PATCH"]}, "endpoints": [backend.url],
        "cors": {"origins": ["https://a.example"]},
    });
    send(&gateway, Method::PUT, ROUTE, route).await;
    let allowed = eventually("the route is active", async || {
        let preflight = http()
            .request(Method::OPTIONS, format!("{}/shop/1", gateway.url))
            .header("origin", "https://a.example")
            .header("access-control-request-method", "PATCH");
        preflight.send().await.unwrap().headers().get("access-control-allow-methods").cloned()
    });
    assert_eq!(allowed.await, "PATCH");
    assert_eq!(send(&gateway, Method::PATCH, "/shop/1", json!({"a": null})).await.0, 200);
    let received = backend.only_request();
    assert_eq!(received.request_line(), "PATCH /shop/1 HTTP/1.1");
    assert_eq!(received.header("content-type"), ["application/merge-patch+json"]);
}

#[tokio::test]
async fn replace_fields_header_rejects_misspelled_field() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    send(&gateway, Method::PUT, ROUTE, route()).await;
    let before = stored(&etcd);
    for (fields, cause) in [("match, polcy", "unknown field `polcy`"), ("", "must list field")] {
        let request = http().put(format!("{}{ROUTE}", gateway.url)).json(&route());
        let response = request.header("x-replace-fields", fields).send().await.unwrap();
        let problem = response.text().await.unwrap();
        assert!(problem.contains(cause), "{problem}");
    }
    assert_eq!(stored(&etcd), before);
}

#[tokio::test]
async fn plan_shows_removal_of_fields_of_newer_versions() {
    let etcd = FakeEtcd::start().await;
    let gateway = gateway(&etcd).await;
    let mut newer = route();
    newer["policy"]["new_field"] = json!(7);
    etcd.put("quartet/routes/shop", &newer.to_string());
    // The gateway has seen the first route once it acknowledges a later write.
    send(&gateway, Method::PUT, "/v1/routes/other", route()).await;
    let plan = async |settings: Value| {
        let resources = json!([{ "kind": "route", "name": "shop", "settings": settings }]);
        let (_, plan) =
            send(&gateway, Method::POST, "/v1/plan", json!({ "resources": resources })).await;
        plan["results"][0].clone()
    };
    let unchanged = plan(route()).await;
    assert_eq!(unchanged["before"], unchanged["after"]);
    let mut edited = route();
    edited["compress"] = json!(true);
    let changed = plan(edited).await;
    assert_eq!(changed["before"]["policy"], newer["policy"]);
    assert_eq!(changed["after"]["policy"], route()["policy"]);
}
