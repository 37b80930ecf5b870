//! Routes that require a JSON Web Token.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use chassis::clock::Clock;
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as P256, EcdsaKeyPair, KeyPair as _};
use runtime::Executor;
use serde_json::{Value, json};
use testkit::{VirtualTime, eventually};
use tokio::sync::Notify;

use crate::support::backend::{response, spawn};
use crate::support::proxy::{Proxy, route};
use crate::support::raw::{RawClient, get};
use crate::support::{Backend, Reply, http, http2, replace_file};

struct Key {
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl Key {
    fn new(id: &'static str) -> Self {
        let document = EcdsaKeyPair::generate_pkcs8(&P256, &SystemRandom::new()).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(&P256, document.as_ref(), &SystemRandom::new());
        Self { id, pair: pair.unwrap() }
    }

    fn jwk(&self) -> Value {
        let (x, y) = self.pair.public_key().as_ref()[1..].split_at(32);
        json!({ "kty": "EC", "crv": "P-256", "kid": self.id, "x": BASE64.encode(x), "y": BASE64.encode(y) })
    }

    /// Signs valid claims after `changes`, in which `null` removes a claim.
    fn sign(&self, algorithm: &str, changes: &Value) -> String {
        let mut claims =
            json!({ "iss": "issuer", "aud": ["a", "shop"], "sub": "åda 1", "exp": now() + 3600 });
        let fields = claims.as_object_mut().unwrap();
        fields.extend(changes.as_object().cloned().unwrap());
        fields.retain(|_, value| !value.is_null());
        let parts = [json!({ "alg": algorithm, "kid": self.id }), claims];
        let message = parts.map(|part| BASE64.encode(part.to_string())).join(".");
        let signature = self.pair.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        format!("{message}.{}", BASE64.encode(signature))
    }

    fn token(&self) -> String {
        self.sign("ES256", &json!({}))
    }
}

fn now() -> u64 {
    Clock::system().unix_ms() / 1000
}

/// A server with a JWKS of one key.
struct Issuer {
    server: Backend,
    /// `None` makes the issuer fail.
    published: Arc<Mutex<Option<Value>>>,
    /// If set, a fetch reads the published key at once, and then waits for a notification.
    gate: Arc<Mutex<Option<Arc<Notify>>>>,
}

impl Issuer {
    async fn start(key: Option<&Key>) -> Self {
        let published = Arc::new(Mutex::new(key.map(Key::jwk)));
        let gate = Arc::new(Mutex::new(None));
        let current_key = Arc::clone(&published);
        let current_gate = Arc::clone(&gate);
        let server = Backend::start(move |_| {
            let Some(key) = current_key.lock().unwrap().clone() else {
                return Reply::status("500 Internal Server Error", "");
            };
            let jwks = format!("\u{feff}{}", json!({ "keys": [{ "kty": "unknown" }, key] }));
            match current_gate.lock().unwrap().take() {
                Some(gate) => Reply::Chunks(vec![(response("200 OK", &jwks), gate)]),
                None => Reply::ok(&jwks),
            }
        })
        .await;
        Self { server, published, gate }
    }

    fn publish(&self, key: Option<&Key>) {
        *self.published.lock().unwrap() = key.map(Key::jwk);
    }

    /// Delays the response to the next fetch until the result is notified.
    fn stall_next_fetch(&self) -> Arc<Notify> {
        Arc::clone(self.gate.lock().unwrap().insert(Arc::default()))
    }

    fn fetches(&self) -> usize {
        self.server.received().len()
    }

    async fn wait_for_fetches(&self, count: usize) {
        eventually("the gateway fetches the keys", async || {
            (self.fetches() >= count).then_some(())
        })
        .await;
    }

    /// Returns a route to `app` for this issuer's tokens, with further lines of `auth.jwt`.
    fn route(&self, name: &str, app: &Backend, settings: &str) -> String {
        let url = &self.server.url;
        let jwt = format!(
            "[routes.{name}.auth.jwt]\njwks_url = '{url}/keys'\nissuer = 'issuer'\n\
             audience = 'shop'\n{settings}"
        );
        route(name, &format!("/{name}"), app, &jwt)
    }
}

struct Setup {
    proxy: Proxy,
    app: Backend,
    issuer: Issuer,
}

impl Setup {
    async fn start(key: Option<&Key>) -> Self {
        Self::start_with(key, "").await
    }

    async fn start_with(key: Option<&Key>, settings: &str) -> Self {
        let issuer = Issuer::start(key).await;
        let app = Backend::always("ok").await;
        let proxy = Proxy::start(&issuer.route("a", &app, settings)).await;
        Self { proxy, app, issuer }
    }

    fn publish(&self, key: Option<&Key>) {
        self.issuer.publish(key);
    }

    async fn status(&self, token: &str) -> u16 {
        self.proxy.status("/a", &bearer(token)).await
    }
}

fn bearer(token: &str) -> String {
    format!("authorization: bearer {token}\r\n")
}

#[tokio::test]
async fn only_valid_token_reaches_application_with_its_identity() {
    let key = Key::new("one");
    let setup = Setup::start(Some(&key)).await;
    let changed = [
        json!({ "exp": now() - 5 }),
        json!({ "exp": null }),
        json!({ "exp": "never" }),
        json!({ "nbf": now() + 3000 }),
        json!({ "iss": "other" }),
        json!({ "iss": null }),
        json!({ "aud": "other" }),
        json!({ "aud": null }),
    ];
    let changed = changed.map(|changes| key.sign("ES256", &changes));
    let relabeled = ["none", "HS256", "RS256", "ES384", "EdDSA"]
        .map(|algorithm| key.sign(algorithm, &json!({})));
    let token = key.token();
    let unsigned = format!("{}.", token.rsplit_once('.').unwrap().0);
    for token in
        changed.iter().chain(&relabeled).chain(&[unsigned, Key::new("one").token(), "a".into()])
    {
        assert_eq!(setup.status(token).await, 401, "{token}");
    }
    assert!(setup.proxy.get("/a", "").await.contains("www-authenticate: Bearer"));

    assert_eq!(setup.status(&token).await, 200);
    let received = setup.app.only_request();
    let identity = ["method", "subject", "claims"]
        .map(|name| received.header(&format!("x-quartet-auth-{name}")));
    assert_eq!(identity.concat(), ["jwt", "%C3%A5da%201", token.split('.').nth(1).unwrap()]);
}

#[tokio::test]
async fn rotation_takes_effect_at_first_token_and_unknown_keys_share_one_fetch() {
    let old = Key::new("old");
    let new = Key::new("new");
    let setup = Setup::start(Some(&old)).await;
    assert_eq!((setup.status(&old.token()).await, setup.status(&old.token()).await), (200, 200));
    setup.publish(Some(&new));
    assert_eq!(setup.status(&new.token()).await, 200);
    assert_eq!(setup.issuer.fetches(), 2);
    let token = old.token();
    let statuses = futures_util::future::join_all((0..20).map(|_| setup.status(&token))).await;
    assert_eq!((statuses, setup.issuer.fetches()), (vec![401; 20], 3));
}

#[tokio::test]
async fn failing_issuer_closes_route_unless_its_keys_are_recent() {
    let key = Key::new("one");
    let setup = Setup::start(None).await;
    let token = key.token();
    assert_eq!(setup.status(&token).await, 503);
    let has_notice = async || {
        let response = http().get(setup.proxy.url("/readyz?verbose")).send().await.unwrap();
        response.text().await.unwrap().contains("[!]jwks")
    };
    assert!(has_notice().await);
    setup.publish(Some(&key));
    eventually("the keys are fetched", async || (setup.status(&token).await == 200).then_some(()))
        .await;
    assert!(!has_notice().await);
    setup.publish(None);
    for (seconds, expected) in [(400, 200), (3600, 503)] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        assert_eq!(setup.status(&token).await, expected);
    }
}

#[tokio::test]
async fn withdrawn_key_is_rejected_after_refresh() {
    let key = Key::new("one");
    let setup = Setup::start(Some(&key)).await;
    assert_eq!(setup.status(&key.token()).await, 200);
    setup.publish(Some(&Key::new("two")));
    tokio::time::advance(Duration::from_secs(301)).await;
    // No request triggers the refresh.
    setup.issuer.wait_for_fetches(2).await;
    let metric = format!("{{url=\"{}/keys\",outcome=\"ok\"}} 2", setup.issuer.server.url);
    eventually("the refresh ends", async || setup.proxy.metrics().await.find(&metric)).await;
    assert_eq!(setup.status(&key.token()).await, 401);
}

#[tokio::test]
async fn routes_share_one_fetch_that_starts_without_request() {
    let key = Key::new("one");
    let issuer = Issuer::start(Some(&key)).await;
    let app = Backend::always("ok").await;
    let proxy = Proxy::start(&(issuer.route("a", &app, "") + &issuer.route("b", &app, ""))).await;
    issuer.wait_for_fetches(1).await;
    for path in ["/a", "/b"] {
        assert_eq!(proxy.status(path, &bearer(&key.token())).await, 200);
    }
    assert_eq!(issuer.fetches(), 1);
}

#[tokio::test]
async fn token_of_cached_key_does_not_wait_for_stalled_refresh() {
    let key = Key::new("one");
    let setup = Setup::start(Some(&key)).await;
    assert_eq!(setup.status(&key.token()).await, 200);
    let _gate = setup.issuer.stall_next_fetch();
    tokio::time::advance(Duration::from_secs(301)).await;
    setup.issuer.wait_for_fetches(2).await;
    assert_eq!(VirtualTime::frozen(setup.status(&key.token())).await, 200);
    let metrics = setup.proxy.metrics().await;
    assert!(!metrics.contains("/keys\",outcome=\"error\""), "the fetch has timed out: {metrics}");
}

#[tokio::test]
async fn client_that_disconnects_does_not_cancel_fetch() {
    let setup = Setup::start(Some(&Key::new("old"))).await;
    setup.issuer.wait_for_fetches(1).await;
    let new = Key::new("new");
    setup.publish(Some(&new));
    let gate = setup.issuer.stall_next_fetch();
    let mut first = RawClient::connect(&setup.proxy.gateway.url).await;
    first.send(get("/a", &bearer(&new.token()))).await;
    setup.issuer.wait_for_fetches(2).await;
    drop(first);
    let has_left = async || setup.proxy.metrics().await.find("route=\"a\",outcome=\"left\"");
    eventually("the gateway drops the first request", has_left).await;
    gate.notify_one();
    assert_eq!(setup.status(&new.token()).await, 200);
    assert_eq!(setup.issuer.fetches(), 2);
}

#[tokio::test]
async fn key_published_during_cooldown_is_accepted() {
    let setup = Setup::start(Some(&Key::new("old"))).await;
    assert_eq!(setup.status(&Key::new("forged").token()).await, 401);
    let new = Key::new("new");
    setup.publish(Some(&new));
    assert_eq!(setup.status(&new.token()).await, 200);
}

#[tokio::test]
async fn key_published_during_fetch_is_accepted() {
    let issuer = Issuer::start(Some(&Key::new("old"))).await;
    let app = Backend::always("ok").await;
    let gate = issuer.stall_next_fetch();
    let proxy = Proxy::start(&issuer.route("a", &app, "")).await;
    issuer.wait_for_fetches(1).await;
    let new = Key::new("new");
    issuer.publish(Some(&new));
    let mut client = RawClient::connect(&proxy.gateway.url).await;
    client.send(get("/a", &bearer(&new.token()))).await;
    // The gateway reads the request above before it responds to a later connection.
    assert_eq!(proxy.status("/a", "").await, 401);
    gate.notify_one();
    assert!(client.read_head().await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn changed_route_keeps_keys_while_issuer_fails() {
    let key = Key::new("one");
    let setup = Setup::start(Some(&key)).await;
    assert_eq!(setup.status(&key.token()).await, 200);
    setup.publish(None);
    let routes = setup.issuer.route("a", &setup.app, "additional_audiences = ['mobile']");
    replace_file(&setup.proxy.routes_file(), &routes);
    let token = key.sign("ES256", &json!({ "aud": "mobile" }));
    eventually("the route changes", async || (setup.status(&token).await == 200).then_some(()))
        .await;
}

#[tokio::test]
async fn each_issuer_has_own_keys_and_audiences() {
    let [main_key, staff_key, partner_key] = ["main", "staff", "partner"].map(Key::new);
    let staff = Issuer::start(Some(&staff_key)).await;
    let partner = Issuer::start(Some(&partner_key)).await;
    let down = Issuer::start(None).await;
    let settings = format!(
        "additional_audiences = ['mobile']\nadditional_issuers = [\n\
         {{ issuer = 'staff', jwks_url = '{}?key=hidden-query' }},\n\
         {{ issuer = 'partner', jwks_url = '{}', audiences = ['orders'] }},\n\
         {{ issuer = 'down', jwks_url = '{}' }}]",
        staff.server.url, partner.server.url, down.server.url
    );
    let setup = Setup::start_with(Some(&main_key), &settings).await;
    for (key, issuer, audience, expected) in [
        (&main_key, "issuer", "mobile", 200),
        (&main_key, "issuer", "orders", 401),
        (&staff_key, "staff", "shop", 200),
        (&staff_key, "issuer", "shop", 401),
        (&main_key, "staff", "shop", 401),
        (&main_key, "down", "shop", 503),
        (&partner_key, "partner", "shop", 401),
        (&partner_key, "partner", "orders", 200),
    ] {
        let token = key.sign("ES256", &json!({ "iss": issuer, "aud": audience }));
        assert_eq!(setup.status(&token).await, expected, "{} {issuer} {audience}", key.id);
    }
    let received = setup.app.received();
    let issuers = received.iter().flat_map(|request| request.header("x-quartet-auth-issuer"));
    assert_eq!(issuers.collect::<Vec<_>>(), ["issuer", "staff", "partner"]);

    let page = http().get(setup.proxy.url("/ui/routes/a")).send().await.unwrap();
    let page = page.text().await.unwrap();
    for text in ["additional_issuers[1].audiences", "no keys", "the server returned 500"] {
        assert!(page.contains(text), "{text}: {page}");
    }
    assert!(!page.contains("hidden-query"), "{page}");
}

#[tokio::test]
async fn client_id_replaces_audience_only_in_cognito_access_token() {
    let key = Key::new("one");
    let setup = Setup::start(Some(&key)).await;
    for (claims, expected) in [
        (json!({ "aud": null, "client_id": "shop", "token_use": "access" }), 200),
        (json!({ "aud": "shop", "token_use": "id" }), 200),
        (json!({ "aud": null, "client_id": "other", "token_use": "access" }), 401),
        (json!({ "aud": "other", "client_id": "shop", "token_use": "access" }), 401),
        (json!({ "aud": [], "client_id": "shop", "token_use": "access" }), 401),
        (json!({ "aud": null, "client_id": "shop" }), 401),
        (json!({ "aud": null, "token_use": "access" }), 401),
    ] {
        assert_eq!(setup.status(&key.sign("ES256", &claims)).await, expected, "{claims}");
    }
}

#[tokio::test]
async fn cookie_has_token_only_if_configured_and_unambiguous() {
    let key = Key::new("one");
    let token = key.token();
    let expired = key.sign("ES256", &json!({ "exp": 1 }));
    let cookie = format!("cookie: theme=dünn; id={token}\r\n");
    assert_eq!(Setup::start(Some(&key)).await.proxy.status("/a", &cookie).await, 401);

    let setup = Setup::start_with(Some(&key), "cookie = 'id'").await;
    for (headers, expected) in [
        (cookie.clone(), 200),
        (format!("cookie: id=\"{token}\"\r\ncookie: id={token}\r\n"), 200),
        (format!("cookie: id={expired}\r\n"), 401),
        (format!("cookie: xid={token}\r\n"), 401),
        (format!("cookie: id={token}; id=other\r\n"), 401),
        (bearer(&expired) + &cookie, 401),
        (bearer(&token) + "cookie: id=unverified; theme=dark\r\n", 200),
    ] {
        assert_eq!(setup.proxy.status("/a", &headers).await, expected, "{headers}");
    }
    let received = setup.app.received();
    assert_eq!(received[0].header("cookie"), [format!("theme=dünn; id={token}")]);
    assert_eq!(received[2].header("cookie"), ["theme=dark"]);
}

#[tokio::test]
async fn token_of_8_kib_leaves_room_in_16_kib_of_upstream_headers() {
    let key = Key::new("one");
    let token = key.sign("ES256", &json!({ "groups": "g".repeat(6 * 1024) }));
    assert!(token.len() > 8 * 1024);
    let setup = Setup::start_with(Some(&key), "cookie = 'id'").await;
    for client in [http(), http2()] {
        let request = || client.get(setup.proxy.url("/a"));
        for request in
            [request().bearer_auth(&token), request().header("cookie", format!("id={token}"))]
        {
            assert_eq!(request.send().await.unwrap().status(), 200);
            let received = setup.app.received().pop().unwrap();
            assert!(received.head.contains(&token));
            assert!(received.head.len() < 10 * 1024, "{}", received.head.len());
            assert_eq!(received.header("x-quartet-auth-subject"), ["%C3%A5da%201"]);
        }
    }

    let setup = Setup::start_with(Some(&key), "max_claims_bytes = 16384").await;
    assert_eq!(setup.status(&token).await, 200);
    let payload = token.split('.').nth(1).unwrap();
    assert_eq!(setup.app.only_request().header("x-quartet-auth-claims"), [payload]);
}

#[tokio::test]
async fn each_subject_has_its_own_rate_limit_which_dashboard_shows() {
    let key = Key::new("1");
    let issuer = Issuer::start(Some(&key)).await;
    let app = Backend::always("ok").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let limits = "[rate_limits]\ndefault.requests_per_second = 1\n\
                  subjects.\"<a, \\\"b\\\">\".requests_per_second = 2";
    std::fs::write(&file, limits).unwrap();
    let rates_file = file.path().to_str().unwrap().to_owned();
    let proxy = Proxy::start_with(&issuer.route("a", &app, ""), |_, options| {
        options.clock = Clock::manual(Clock::system().unix_ms());
        options.extensions.limits.rates_file = rates_file;
    })
    .await;
    for (subject, expected) in
        [("ann", [200, 429, 429]), ("bob", [200, 429, 429]), ("<a, \"b\">", [200, 200, 429])]
    {
        let headers = bearer(&key.sign("ES256", &json!({ "sub": subject })));
        for status in expected {
            assert_eq!(proxy.status("/a", &headers).await, status, "{subject}");
        }
    }
    assert_eq!(app.received().len(), 4);
    let page = http().get(proxy.url("/ui/rate-limits")).send().await.unwrap();
    let page = page.text().await.unwrap();
    assert!(page.contains("<td>subject &lt;a, &quot;b&quot;&gt;</td>"), "{page}");
    assert!(page.contains("<td>subject (any without an override)</td>"), "{page}");
}

const CLAIMS: &str = "x-quartet-auth-claims";

fn token_with_groups(key: &Key, bytes: usize) -> String {
    key.sign("ES256", &json!({ "groups": "g".repeat(bytes) }))
}

/// Starts a server that responds with `status` to more than 16 KiB of headers, and reads no bodies.
async fn server_with_header_limit(status: &'static str) -> Backend {
    Backend::start_early(move |request| {
        let status = if request.head.len() > 16 * 1024 { status } else { "200 OK" };
        let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        Reply::Bytes(head.into())
    })
    .await
}

fn claims_counts(server: &Backend) -> Vec<usize> {
    server.received().iter().map(|request| request.header(CLAIMS).len()).collect()
}

#[tokio::test]
async fn large_claims_and_body_reach_upstream_that_accepts_them() {
    let key = Key::new("one");
    let token = token_with_groups(&key, 20_000);
    let setup = Setup::start(Some(&key)).await;
    for expectations in [1, 0] {
        let request = http().post(setup.proxy.url("/a")).bearer_auth(&token).body("data");
        assert_eq!(request.send().await.unwrap().status(), 200);
        let received = setup.app.received().pop().unwrap();
        assert_eq!(received.header(CLAIMS), [token.split('.').nth(1).unwrap()]);
        assert_eq!(received.header("expect").len(), expectations);
        assert_eq!(received.body, b"data");
    }
}

#[tokio::test]
async fn rejected_claims_are_omitted_only_for_same_token() {
    let key = Key::new("one");
    let issuer = Issuer::start(Some(&key)).await;
    for status in ["431 Request Header Fields Too Large", "400 Bad Request"] {
        let app = server_with_header_limit(status).await;
        let proxy = Proxy::start(&issuer.route("a", &app, "")).await;
        let [large, larger, fitting] =
            [6_200, 6_300, 5_000].map(|bytes| token_with_groups(&key, bytes));
        for token in [&large, &large, &larger, &fitting] {
            let request = http().post(proxy.url("/a")).bearer_auth(token).body("data");
            assert_eq!(request.send().await.unwrap().status(), 200, "{status}");
        }
        assert_eq!(claims_counts(&app), [1, 0, 0, 1, 0, 1], "{status}");
    }
}

#[tokio::test]
async fn explicit_claims_limit_has_no_fallback() {
    let key = Key::new("one");
    let issuer = Issuer::start(Some(&key)).await;
    let app = server_with_header_limit("431 Too Large").await;
    let proxy = Proxy::start(&issuer.route("a", &app, "max_claims_bytes = 9000")).await;
    assert_eq!(proxy.status("/a", &bearer(&token_with_groups(&key, 6_200))).await, 431);
    assert_eq!(proxy.status("/a", &bearer(&token_with_groups(&key, 7_000))).await, 200);
    assert_eq!(claims_counts(&app), [1, 0]);
}

#[tokio::test]
async fn own_400_of_application_reaches_client_and_repeats_no_body() {
    let key = Key::new("one");
    let token = token_with_groups(&key, 6_200);
    let issuer = Issuer::start(Some(&key)).await;
    let app = Backend::start(|request| match request.header(CLAIMS)[..] {
        [] => Reply::status("500 Internal Server Error", ""),
        _ => Reply::ThenClose(b"HTTP/1.0 400 Bad Request\r\n\r\ninvalid".to_vec()),
    })
    .await;
    let proxy = Proxy::start(&issuer.route("a", &app, "")).await;
    for request in [http().get(proxy.url("/a")), http().post(proxy.url("/a")).body("data")] {
        let response = request.bearer_auth(&token).send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "invalid");
    }
    assert_eq!(claims_counts(&app), [1, 0, 1]);
}

#[tokio::test]
async fn authentication_service_that_rejects_claims_is_called_without_them() {
    let key = Key::new("one");
    let service = server_with_header_limit("431 Too Large").await;
    let forward = format!("[routes.a.auth.forward]\nurl = '{}'", service.url);
    let setup = Setup::start_with(Some(&key), &forward).await;
    assert_eq!(setup.status(&token_with_groups(&key, 6_200)).await, 200);
    assert_eq!(claims_counts(&service), [1, 0]);
    assert_eq!(claims_counts(&setup.app), [1]);
}

/// Starts an HTTP/1 and HTTP/2 server that rejects the claims header with 431, and otherwise returns the
/// length of the body.
async fn upload_server() -> std::net::SocketAddr {
    let respond = async |request: http::Request<hyper::body::Incoming>| {
        if request.headers().contains_key(CLAIMS) {
            return http::Response::builder().status(431).body(String::new());
        }
        let body = request.into_body().collect().await.unwrap().to_bytes();
        Ok(http::Response::new(body.len().to_string()))
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            spawn(async move {
                let server = hyper_util::server::conn::auto::Builder::new(Executor::SERVER);
                let service = hyper::service::service_fn(respond);
                let _ = server.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    address
}

#[tokio::test]
async fn upload_beyond_replay_buffer_survives_rejection_of_claims() {
    let key = Key::new("one");
    let issuer = Issuer::start(Some(&key)).await;
    let app = Backend::always("").await.with_address(upload_server().await);
    for protocol in ["http1", "http2"] {
        let routes = issuer
            .route("a", &app, "")
            .replace("endpoints", &format!("protocol = '{protocol}'\nendpoints"));
        let proxy = Proxy::start(&routes).await;
        let request = http().post(proxy.url("/a")).bearer_auth(token_with_groups(&key, 5_000));
        let response = request.body(vec![0; 300_000]).send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "300000", "{protocol}");
    }
}

#[tokio::test]
async fn websocket_handshake_is_resent_without_rejected_claims() {
    let key = Key::new("one");
    let issuer = Issuer::start(Some(&key)).await;
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n";
    let app = Backend::start(move |request| match request.header(CLAIMS)[..] {
        [] => Reply::ThenEcho(format!("HTTP/1.1 101 Switching\r\n{upgrade}\r\n").into()),
        _ => Reply::status("431 Too Large", ""),
    })
    .await;
    let proxy = Proxy::start(&issuer.route("a", &app, "")).await;
    let token = bearer(&token_with_groups(&key, 6_200));
    let mut client = RawClient::connect(&proxy.gateway.url).await;
    client.send(format!("GET /a HTTP/1.1\r\nhost: gw.test\r\n{upgrade}{token}\r\n")).await;
    assert!(client.read_head().await.starts_with("HTTP/1.1 101"));
    client.send("echo.").await;
    assert_eq!(client.read_until(".").await, "echo.");
}
