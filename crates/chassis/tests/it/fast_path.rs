//! The fast path, compared with the router.

use axum::extract::MatchedPath;
use axum::routing::{delete, get};
use chassis::extract::{Json, Path};
use chassis::fast_path::call;
use chassis::testing::{self, Running};
use chassis::{FastPath, RouteTable};
use http::Method;

use crate::service::{self, Config};

const PAIR: &str = "/pairs/{one}/{two}";

type Pair = (String, String);

/// Serves the same route on the fast path and the router. The response names the one that served
/// it.
async fn running() -> Running<Config> {
    testing::start(Config::default(), async |context| {
        let mut service = service::start(context).await?;
        let routed = |Path(pair): Path<Pair>| async { Json(("router", pair)) };
        let fast = |Path(pair): Path<Pair>| async { Json(("front", pair)) };
        service.public = service.public.route(PAIR, get(routed));
        service.front = Some(FastPath::default().route(&Method::GET, PAIR, call(&(), fast)));
        Ok(service)
    })
    .await
}

#[tokio::test]
async fn fast_path_uses_same_middleware_as_router() {
    let service = running().await;
    let response = reqwest::get(format!("{}/pairs/a/b", service.url)).await.unwrap();
    for name in ["x-trace-id", "x-quartet-node"] {
        assert!(response.headers().contains_key(name), "{name}");
    }
    assert_eq!(response.text().await.unwrap(), r#"["front",["a","b"]]"#);
    let metrics = reqwest::get(format!("{}/metrics", service.url)).await.unwrap();
    let metrics = metrics.text().await.unwrap();
    assert!(metrics.contains(r#"http_route="/pairs/{one}/{two}""#), "{metrics}");
}

#[tokio::test]
async fn encoded_path_and_other_method_fall_back_to_router() {
    let service = running().await;
    let response = reqwest::get(format!("{}/pairs/a/b%2Fc", service.url)).await.unwrap();
    assert_eq!(response.text().await.unwrap(), r#"["router",["a","b/c"]]"#);
    let request = reqwest::Client::new().post(format!("{}/pairs/a/b", service.url));
    let response = request.send().await.unwrap();
    assert_eq!(
        (response.status().as_u16(), &response.headers()["allow"]),
        (405, &"GET,HEAD".parse().unwrap())
    );
}

#[tokio::test]
async fn route_registered_once_is_served_by_fast_path_and_router() {
    let server = testing::start(Config::default(), async |context| {
        let handler = |matched: Option<MatchedPath>, Path(pair): Path<Pair>| async move {
            Json((if matched.is_some() { "router" } else { "front" }, pair))
        };
        let fast = RouteTable::new().fast(&Method::GET, PAIR, handler);
        let routes = RouteTable::new().merge(fast).route(PAIR, delete(handler));
        let (public, front) = routes.with_state(());
        Ok(chassis::Service { public, front: Some(front), ..service::start(context).await? })
    })
    .await;
    let url = |path: &str| format!("{}/pairs/{path}", server.url);
    for (path, expected) in
        [("a/b", r#"["front",["a","b"]]"#), ("a/%62", r#"["router",["a","b"]]"#)]
    {
        assert_eq!(reqwest::get(url(path)).await.unwrap().text().await.unwrap(), expected);
    }
    let response = reqwest::Client::new().post(url("a/b")).send().await.unwrap();
    assert_eq!(response.headers()["allow"], "GET,HEAD,DELETE");
}
