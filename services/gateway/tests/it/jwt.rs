//! Routes that require a JSON Web Token.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use chassis::clock::Clock;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as P256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use testkit::eventually;

use crate::support::proxy::{Proxy, route};
use crate::support::{Backend, Reply};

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

struct Setup {
    proxy: Proxy,
    app: Backend,
    issuer: Backend,
    /// `None` makes the issuer fail.
    published: Arc<Mutex<Option<Value>>>,
}

impl Setup {
    async fn start(key: Option<&Key>) -> Self {
        let published = Arc::new(Mutex::new(key.map(Key::jwk)));
        let current = Arc::clone(&published);
        let issuer = Backend::start(move |_| match &*current.lock().unwrap() {
            Some(key) => {
                Reply::ok(&format!("\u{feff}{}", json!({ "keys": [{ "kty": "unknown" }, key] })))
            }
            None => Reply::status("500 Internal Server Error", ""),
        })
        .await;
        let (app, url) = (Backend::always("ok").await, &issuer.url);
        let auth = format!(
            "auth.jwt = {{ jwks_url = '{url}/keys', issuer = 'issuer', audience = 'shop' }}"
        );
        Self { proxy: Proxy::start(&route("app", "/", &app, &auth)).await, app, issuer, published }
    }

    fn publish(&self, key: Option<&Key>) {
        *self.published.lock().unwrap() = key.map(Key::jwk);
    }

    async fn status(&self, token: &str) -> u16 {
        self.proxy.status("/a", &format!("authorization: bearer {token}\r\n")).await
    }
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
    let relabeled = ["none", "HS256", "RS256", "ES384", "EdDSA"].map(|it| key.sign(it, &json!({})));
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
    let identity =
        ["method", "subject", "claims"].map(|it| received.header(&format!("x-quartet-auth-{it}")));
    assert_eq!(identity.concat(), ["jwt", "%C3%A5da%201", token.split('.').nth(1).unwrap()]);
}

#[tokio::test]
async fn rotation_takes_effect_at_first_token_and_unknown_keys_share_one_fetch() {
    let (old, new) = (Key::new("old"), Key::new("new"));
    let setup = Setup::start(Some(&old)).await;
    assert_eq!((setup.status(&old.token()).await, setup.status(&old.token()).await), (200, 200));
    setup.publish(Some(&new));
    assert_eq!(setup.status(&new.token()).await, 200);
    assert_eq!(setup.issuer.received().len(), 2);
    let token = old.token();
    let statuses = futures_util::future::join_all((0..20).map(|_| setup.status(&token))).await;
    assert_eq!((statuses, setup.issuer.received().len()), (vec![401; 20], 3));
}

#[tokio::test]
async fn failing_issuer_closes_route_unless_its_keys_are_recent() {
    let key = Key::new("one");
    let (setup, token) = (Setup::start(None).await, key.token());
    assert_eq!(setup.status(&token).await, 503);
    setup.publish(Some(&key));
    eventually("the keys are fetched", async || (setup.status(&token).await == 200).then_some(()))
        .await;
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
    assert_eq!(setup.status(&key.token()).await, 401);
}
