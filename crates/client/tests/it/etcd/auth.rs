//! Automatic login and token renewal of the etcd client.

use std::time::Duration;

use client::Outcome;
use client::credentials::FileWatcher;
use client::etcd::{
    Compare, Credentials, Etcd, Mirror, RangeRequest, Registration, RegistrationConfig,
    RegistrationState, TxnOp, TxnRequest, WatchRequest,
};
use client::http::{Client, Config, Path};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use http::Method;
use resilience::deadline::{Deadline, for_caller};
use resilience::{Clock as _, SystemClock};
use serde_json::{Value, json};
use testkit::VirtualTime;

use super::background_tasks::{TaskGroup, config, until};
use super::{Server, put};
use crate::scripted_server::{ScriptedServer, Step, ok, respond_with};

const PASSWORD: &str = "hunter2";

/// An administrator session that uses plain HTTP, independent of the client under test.
struct Root {
    http: Client,
    token: String,
}

impl Root {
    /// Enables authentication, with a user `app` that may read and write under `app/` and
    /// `quartet/`. Switches the test to [`VirtualTime`].
    async fn enable(server: &Server) -> Self {
        VirtualTime::enable();
        let http = Client::new(Config::default(), [server.url()]);
        let mut root = Self { http: http.unwrap(), token: String::new() };
        for name in ["root", "app"] {
            root.post("user/add", json!({ "name": name, "password": PASSWORD })).await;
            root.post("role/add", json!({ "name": name })).await;
            root.post("user/grant", json!({ "user": name, "role": name })).await;
        }
        // The ranges of the prefixes `app/` and `quartet/`, in base64.
        for (key, range_end) in [("YXBwLw==", "YXBwMA=="), ("cXVhcnRldC8=", "cXVhcnRldDA=")] {
            let perm = json!({ "permType": "READWRITE", "key": key, "range_end": range_end });
            root.post("role/grant", json!({ "name": "app", "perm": perm })).await;
        }
        root.post("enable", json!({})).await;
        let user = json!({ "name": "root", "password": PASSWORD });
        root.token = root.post("authenticate", user).await["token"].as_str().unwrap().to_owned();
        root
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let call =
            self.http.call(Method::POST, Path::encoded(format!("/v3/auth/{path}"))).json(&body);
        let token = Some(self.token.as_str()).filter(|token| !token.is_empty());
        call.maybe_header("authorization", token).send().await.unwrap().json().unwrap()
    }

    /// Invalidates the tokens of `app` by setting its password again.
    async fn invalidate_tokens(&self) {
        let user = json!({ "name": "app", "password": PASSWORD });
        self.post("user/changepw", user).await;
    }
}

fn app(server: &Server) -> Etcd {
    server.client().with_credentials(Credentials::new("app", PASSWORD))
}

pub(super) async fn client_logs_in_again_after_token_is_rejected(server: Server) {
    let etcd = app(&server);
    etcd.put(&put("app/1", "before authentication")).await.unwrap();
    let root = Root::enable(&server).await;
    let anonymous = server.client().put(&put("app/2", "anonymous")).await.unwrap_err();
    assert_eq!((anonymous.etcd_code(), anonymous.outcome), (Some(3), Outcome::NotDone));

    etcd.put(&put("app/2", "authenticated")).await.unwrap();
    let forbidden = etcd.put(&put("other", "x")).await.unwrap_err();
    assert_eq!((forbidden.etcd_code(), forbidden.outcome), (Some(7), Outcome::NotDone));
    let lease = etcd.grant(Duration::from_secs(60)).await.unwrap();

    root.invalidate_tokens().await;
    let gets = join_all((0..8).map(|_| etcd.get(b"app/2"))).await;
    assert!(gets.iter().all(|got| got.as_ref().is_ok_and(Option::is_some)), "{gets:?}");
    root.invalidate_tokens().await;
    let txn = TxnRequest {
        compare: vec![Compare::absent("app/3")],
        success: vec![TxnOp::Put(put("app/3", "once").lease(lease.id))],
        failure: vec![],
    };
    assert!(etcd.txn(&txn).await.unwrap().succeeded);
    root.invalidate_tokens().await;
    assert!(etcd.keepalive(lease.id).await.unwrap().is_some());
    etcd.range(&RangeRequest::prefix(b"app/")).await.unwrap();
    let mut watch = etcd.watch(&WatchRequest::prefix(b"app/", 0)).await.unwrap();
    let created = watch.next().await.unwrap().unwrap();
    assert!(created.created && !created.canceled, "{created:?}");
    root.invalidate_tokens().await;
    etcd.revoke(lease.id).await.unwrap();

    let wrong = server.client().with_credentials(Credentials::new("app", "guessed"));
    let rejected = wrong.get(b"app/2").await.unwrap_err();
    assert_eq!((rejected.etcd_code(), rejected.outcome), (Some(3), Outcome::NotDone));
    assert!(rejected.to_string().contains("rejected the user name or password"), "{rejected}");
    assert!(!format!("{rejected:?} {wrong:?}").contains("guessed"));
}

pub(super) async fn registration_outlives_its_token(server: Server) {
    let root = Root::enable(&server).await;
    let group = TaskGroup::new();
    let mirror = Mirror::start(app(&server), "app/", &group.tasks, group.stop.clone());
    // The lease outlasts the test, so only a revocation can delete the key.
    let config = RegistrationConfig { ttl: Duration::from_secs(600), ..config("one", 7) };
    let registration = Registration::start(app(&server), config, &group.tasks, group.stop.clone());
    let is_registered =
        |state: &RegistrationState| matches!(state, RegistrationState::Registered { .. });
    until("the instance is registered", &registration.state(), is_registered).await;
    for round in 0..3 {
        root.invalidate_tokens().await;
        let key = format!("app/{round}");
        app(&server).put(&put(&key, "value")).await.unwrap();
        let has_key = |snapshot: &std::sync::Arc<client::etcd::Snapshot>| {
            snapshot.connected && snapshot.entries.contains_key(key.as_bytes())
        };
        until("the mirror has the key", &mirror.watch(), has_key).await;
    }
    // The revocation needs a new login, and hashing the password can outlast its timeout.
    VirtualTime::frozen(group.shut_down()).await;
    let remaining = app(&server).range(&RangeRequest::prefix(b"quartet/")).await.unwrap();
    assert_eq!(remaining.kvs, []);
}

fn etcd_error(status: u16, code: u32, message: &str) -> Step {
    let body = json!({ "error": message, "code": code, "message": message });
    respond_with(status, "content-type: application/json\r\n", &body.to_string())
}

fn user(peer: &ScriptedServer) -> Etcd {
    Etcd::new([peer.url()]).unwrap().with_credentials(Credentials::new("app", PASSWORD))
}

fn logins(peer: &ScriptedServer) -> usize {
    peer.received().iter().filter(|request| request.line.contains("/v3/auth/authenticate")).count()
}

#[tokio::test]
async fn rejected_token_is_replaced_once() {
    let rejected = || etcd_error(401, 16, "etcdserver: invalid auth token");
    let script = [ok(r#"{"token":"t.1"}"#), rejected(), ok(r#"{"token":"t.2"}"#), rejected()];
    let peer = ScriptedServer::start(script).await;
    let error = user(&peer).get(b"a").await.unwrap_err();
    assert_eq!((error.etcd_code(), error.outcome), (Some(16), Outcome::NotDone));
    let received = peer.received();
    let tokens: Vec<_> = received.iter().map(|request| request.header("authorization")).collect();
    assert_eq!(tokens, [None, Some("t.1"), None, Some("t.2")]);
    assert_eq!(received[0].body, r#"{"name":"app","password":"hunter2"}"#);
}

#[tokio::test]
async fn login_uses_last_readable_password_file() {
    let peer = ScriptedServer::start([ok(r#"{"token":"t.1"}"#), ok("{}")]).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_owned();
    let watcher = FileWatcher::default();
    let etcd = Etcd::new([peer.url()]).unwrap();
    let etcd = etcd.with_password_file(Credentials::new("app", "old"), &watcher, move || {
        Ok(Credentials::new("app", std::fs::read_to_string(&path)?))
    });
    std::fs::write(&file, "new").unwrap();
    watcher.reload();
    file.close().unwrap();
    watcher.reload();
    etcd.get(b"a").await.unwrap();
    assert_eq!(peer.received()[0].body, r#"{"name":"app","password":"new"}"#);
}

#[tokio::test]
async fn concurrent_calls_share_one_login() {
    let peer = ScriptedServer::start([ok(r#"{"token":"t.1"}"#), ok("{}")]).await;
    let etcd = user(&peer);
    for got in join_all((0..8).map(|_| etcd.get(b"a"))).await {
        assert_eq!(got.unwrap(), None);
    }
    assert_eq!((logins(&peer), peer.received().len()), (1, 9));
}

#[tokio::test]
async fn login_outlives_cancellation_and_deadline_of_first_call() {
    let peer = ScriptedServer::start([ok(r#"{"token":"t.1"}"#), ok("{}")]).await;
    let etcd = user(&peer);
    let expired = Deadline::after(SystemClock.now(), Duration::ZERO);
    let first = for_caller(expired, etcd.get(b"a")).now_or_never();
    assert!(first.is_none_or(|result| result.is_err()));
    testkit::eventually("the login arrives", async || logins(&peer) == 1).await;
    etcd.get(b"a").await.unwrap();
    assert_eq!((logins(&peer), peer.received().len()), (1, 2));
}

#[tokio::test]
async fn calls_omit_token_when_authentication_is_disabled() {
    let off = etcd_error(400, 9, "etcdserver: authentication is not enabled");
    let peer = ScriptedServer::start([off, ok("{}")]).await;
    let etcd = user(&peer);
    for _ in 0..2 {
        etcd.get(b"a").await.unwrap();
    }
    assert_eq!(logins(&peer), 1);
    assert!(peer.received().iter().all(|request| request.header("authorization").is_none()));
}

#[tokio::test]
async fn failed_login_is_retried_on_next_call() {
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    let peer =
        ScriptedServer::start([etcd_error(400, 3, wrong), ok(r#"{"token":"t.1"}"#), ok("{}")])
            .await;
    let etcd = user(&peer);
    assert_eq!(etcd.get(b"a").await.unwrap_err().etcd_code(), Some(3));
    etcd.get(b"a").await.unwrap();
    assert_eq!(logins(&peer), 2);
}
