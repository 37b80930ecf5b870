//! Routes and methods, managed with the `client` crate.

use api::gateway::latest::{AuthSpec, RouteDefinition};
use api::gateway::{RouteSpec, RpcStatus};
use client::gateway::{Gateway, RpcOptions};
use client::http::{Client, Config};
use serde_json::{from_value, json};
use testkit::{FakeEtcd, eventually};

use crate::discovery;
use crate::support::{Backend, http};

fn client(url: &str) -> Gateway {
    Gateway::new(Client::new(Config::default(), [url.parse::<client::Url>().unwrap()]).unwrap())
}

#[tokio::test]
async fn route_is_created_replaced_and_deleted() {
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let client = client(&gateway.url);
    let get = async || http().get(format!("{}/shop", gateway.url)).send().await.unwrap();
    for body in ["first", "second"] {
        let backend = Backend::always(body).await;
        let spec = json!({ "match": { "path_prefix": "/shop" }, "endpoints": [backend.url] });
        let spec: RouteSpec = from_value(spec).unwrap();
        client.put_route("shop", &spec).await.unwrap();
        let routes = client.routes().await.unwrap().routes;
        assert_eq!(routes.iter().find(|route| route.name == "shop").unwrap().spec, spec);
        assert_eq!(get().await.text().await.unwrap(), body);
    }

    client.delete_route("shop").await.unwrap();
    assert_eq!(get().await.status(), 404);
    assert_eq!(&*client.delete_route("shop").await.unwrap_err().code, "route-not-found");
}

#[tokio::test]
async fn deleted_method_is_neither_listed_nor_callable() {
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let client = client(&gateway.url);
    let is_listed = async || {
        client.methods().await.unwrap().methods.iter().any(|method| method.name.as_str() == "price")
    };
    let spec = from_value(json!({ "service": "pricing", "path": "/price" })).unwrap();
    client.put_method("price", &spec).await.unwrap();
    assert!(is_listed().await);

    client.delete_method("price").await.unwrap();
    assert!(!is_listed().await);
    let call = client.rpc("price", Some(&json!({})), &RpcOptions::default()).await.unwrap();
    assert_eq!((call.status, call.code.as_deref()), (RpcStatus::Error, Some("method-not-found")));
    assert_eq!(&*client.delete_method("price").await.unwrap_err().code, "method-not-found");
}

fn protected_route() -> RouteDefinition {
    let mut auth = AuthSpec::default();
    auth.deny = vec!["127.0.0.0/8".to_owned()];
    let mut route = RouteDefinition::default();
    route.matches.path_prefix = Some("/shop".to_owned());
    route.endpoints = vec!["http://127.0.0.1:9".to_owned()];
    route.policy.retries = Some(1);
    route.auth = Some(auth);
    route
}

#[tokio::test]
async fn route_definition_sets_and_removes_auth() {
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let client = client(&gateway.url);
    let mut route = protected_route();
    client.put_route_definition("shop", &route).await.unwrap();
    assert_eq!(client.route_definitions().await.unwrap().routes[0].spec, route);
    eventually("the route rejects the client", async || {
        http().get(format!("{}/shop", gateway.url)).send().await.unwrap().status() == 403
    })
    .await;

    route.auth = None;
    client.put_route_definition("shop", &route).await.unwrap();
    assert_eq!(client.route_definition("shop").await.unwrap(), route);
}

#[tokio::test]
async fn released_writes_replace_their_fields_and_keep_others() {
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let client = client(&gateway.url);
    let mut before = protected_route();
    before.matches.headers.insert("x-old".to_owned(), "*".to_owned());
    let spec: RouteSpec = from_value(json!({ "match": { "host": "a" }, "service": "s" })).unwrap();
    let assert_only_released_fields_changed = async || {
        let after = client.route_definition("shop").await.unwrap();
        assert_eq!(after.to_released(), spec);
        assert_eq!(after.auth, before.auth);
    };

    client.put_route_definition("shop", &before).await.unwrap();
    client.put_route("shop", &spec).await.unwrap();
    assert_only_released_fields_changed().await;

    client.put_route_definition("shop", &before).await.unwrap();
    client.requests().route("shop").put(&spec).send().await.unwrap();
    assert_only_released_fields_changed().await;
}

#[tokio::test]
async fn put_route_keeps_auth_that_another_client_adds_concurrently() {
    let etcd = FakeEtcd::start().await;
    let gateways = [discovery::gateway(&etcd).await, discovery::gateway(&etcd).await];
    let [first, second] = gateways.each_ref().map(|gateway| client(&gateway.url));
    let protected = protected_route();
    let released = protected.to_released();
    for number in 0..20 {
        let name = format!("shop-{number}");
        let (kept, created) = tokio::join!(
            first.put_route(&name, &released),
            second.put_route_definition(&name, &protected),
        );
        kept.and(created).unwrap();
        let stored = etcd.get(&format!("quartet/routes/{name}")).unwrap();
        assert!(stored.contains("127.0.0.0/8"), "{stored}");
    }
}

#[tokio::test]
async fn put_route_repairs_corrupt_route_but_keeps_auth_of_newer_version() {
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let client = client(&gateway.url);
    let spec = protected_route().to_released();
    etcd.put("quartet/routes/corrupt", "garbage");
    client.put_route("corrupt", &spec).await.unwrap();
    assert_eq!(client.route_definition("corrupt").await.unwrap().to_released(), spec);

    let newer = json!({ "match": { "host": "a" }, "service": "s", "auth": { "mtls": {} } });
    etcd.put("quartet/routes/newer", &newer.to_string());
    assert_eq!(&*client.put_route("newer", &spec).await.unwrap_err().code, "conflict");
    assert_eq!(etcd.get("quartet/routes/newer").unwrap(), newer.to_string());
}
