//! A listener that a service declares, with routes of its own.

use axum::Router;
use axum::routing::get;
use chassis::auth::{Need, Rule, rule};
use chassis::config::{Auth, Base, Extensions, Listener};
use chassis::{Context, Service, ServiceConfig};
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
struct Config {
    #[serde(flatten)]
    base: Base,
    auth: Auth,
}

impl Default for Config {
    fn default() -> Self {
        Self { base: Base::new("trial", 3100, 3101), auth: Auth::default() }
    }
}

impl ServiceConfig for Config {
    const SERVICE: &'static str = "trial";
    const RULES: &'static [Rule] = &[rule("/own", Need::Known, Need::Known)];

    fn base(&self) -> &Base {
        &self.base
    }

    fn auth(&self) -> Auth {
        self.auth.clone()
    }

    fn listeners(&self, _: &Extensions) -> Vec<Listener> {
        vec![Listener::new("own_listen", ["localhost:0".to_owned(), "localhost:0".to_owned()])]
    }
}

#[tokio::test]
async fn named_listener_has_own_routes_and_shares_authentication_metrics_and_drain() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = dir.path().join("tokens.toml");
    std::fs::write(&tokens, chassis::testing::token_entry("ops", "roles = [\"admin\"]")).unwrap();
    let auth = Auth { tokens_file: tokens.to_str().unwrap().to_owned() };
    let start = async |context: Context<Config>| {
        let own = Router::new().route("/own", get(|| async { "own" }));
        context.listeners().serve("own_listen", own);
        Ok(Service {
            public: Router::new().route("/public", get(|| async { "public" })),
            front: None,
            peer: None,
            openapi: utoipa::openapi::OpenApi::default(),
            failed: Box::pin(std::future::pending()),
        })
    };
    let server = chassis::testing::start(Config { auth, ..Config::default() }, start).await;
    let get = async |url: String| reqwest::Client::new().get(url).bearer_auth("ops").send().await;
    let addresses = server.context.listeners().addresses("own_listen");
    assert_eq!(addresses.len(), 2);
    for address in &addresses {
        for (path, status) in [("/own", 200), ("/readyz", 200), ("/public", 404), ("/docs", 404)] {
            let response = get(format!("http://{address}{path}")).await.unwrap();
            assert_eq!(response.status(), status, "{path}");
        }
        assert_eq!(reqwest::get(format!("http://{address}/own")).await.unwrap().status(), 401);
    }
    assert_eq!(get(format!("{}/own", server.url)).await.unwrap().status(), 404);
    let metrics = get(format!("{}/metrics", server.url)).await.unwrap().text().await.unwrap();
    assert!(metrics.contains("\"/own\""), "{metrics}");

    let mut idle = tokio::net::TcpStream::connect(addresses[0]).await.unwrap();
    server.stop().await;
    let read = tokio::io::AsyncReadExt::read(&mut idle, &mut [0]).await;
    assert!(matches!(read, Ok(0) | Err(_)), "the drain closes the connection");
}
