//! As much of an etcd as a lease takes. Time does not pass here: a lease is over when the test says so.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::StatusCode;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

/// The one key that is asked for.
#[derive(Clone, Debug)]
struct Leased {
    value: String,
    lease: String,
    revision: u64,
}

#[derive(Debug, Default)]
struct Store {
    revision: u64,
    leases: BTreeSet<String>,
    key: Option<Leased>,
    /// Members that get no answer to what they write.
    cut_off: BTreeSet<String>,
    away: bool,
    reads: u64,
}

/// The server. Clones share it.
#[derive(Clone)]
pub(crate) struct LeaseApi {
    pub(crate) url: String,
    store: Arc<Mutex<Store>>,
    changed: watch::Sender<u64>,
}

impl LeaseApi {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let store = Arc::new(Mutex::new(Store { revision: 1, ..Store::default() }));
        let api = Self { url, store, changed: watch::channel(1).0 };
        let router = Router::new()
            .route("/v3/kv/range", post(range))
            .route("/v3/kv/txn", post(txn))
            .route("/v3/lease/grant", post(grant))
            .route("/v3/lease/keepalive", post(keepalive))
            .route("/v3/lease/revoke", post(revoke))
            .route("/v3/watch", post(watch_key))
            .with_state(api.clone());
        // Ends with the runtime of the test.
        TaskTracker::new().spawn(async move { axum::serve(listener, router).await });
        api
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().expect("nobody panics with it")
    }

    /// Who has the key.
    pub(crate) fn holder(&self) -> Option<String> {
        let value: Value = serde_json::from_str(&self.store().key.as_ref()?.value).expect("JSON");
        Some(value["node"].as_str().expect("a name").to_owned())
    }

    /// How often somebody has looked who has it.
    pub(crate) fn reads(&self) -> u64 {
        self.store().reads
    }

    /// What this member writes is not answered from now on, and its lease is over.
    pub(crate) fn cut_off(&self, node: &str) {
        self.store().cut_off.insert(node.to_owned());
        if self.holder().as_deref() == Some(node) {
            self.end_lease();
        }
    }

    /// The lease was not renewed for long enough.
    pub(crate) fn end_lease(&self) {
        self.store().end_lease();
        self.tell();
    }

    /// Whether it answers nobody.
    pub(crate) fn set_away(&self, away: bool) {
        self.store().away = away;
    }

    fn tell(&self) {
        self.changed.send_replace(self.store().revision);
    }
}

impl Store {
    fn end_lease(&mut self) {
        if let Some(key) = self.key.take() {
            self.leases.remove(&key.lease);
            self.revision += 1;
        }
    }

    fn header(&self) -> Value {
        json!({ "revision": self.revision.to_string() })
    }

    fn serves(&self, value: &str) -> Result<(), Away> {
        let is_cut_off = self.cut_off.iter().any(|node| value.contains(&**node));
        match self.away || is_cut_off {
            true => Err(Away),
            false => Ok(()),
        }
    }
}

/// Ask another node: there is none.
struct Away;

impl IntoResponse for Away {
    fn into_response(self) -> Response {
        let body = json!({ "code": 14, "message": "etcdserver: no leader" });
        (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
    }
}

type Answer = Result<Json<Value>, Away>;

async fn range(State(api): State<LeaseApi>) -> Answer {
    let mut store = api.store();
    store.serves("")?;
    store.reads += 1;
    let kv = |key: &Leased| {
        json!({ "value": STANDARD.encode(&key.value), "lease": key.lease,
                "mod_revision": key.revision.to_string() })
    };
    let kvs: Vec<Value> = store.key.iter().map(kv).collect();
    Ok(Json(json!({ "header": store.header(), "kvs": kvs })))
}

async fn txn(State(api): State<LeaseApi>, Json(txn): Json<Value>) -> Answer {
    let put = &txn["success"][0]["request_put"];
    let value = STANDARD.decode(put["value"].as_str().expect("base64")).expect("base64");
    let value = String::from_utf8(value).expect("text");
    let expected = txn["compare"][0]["mod_revision"].as_str().expect("a revision");
    let succeeded = {
        let mut store = api.store();
        store.serves(&value)?;
        let revision = store.key.as_ref().map_or(0, |key| key.revision);
        let succeeded = revision.to_string() == expected;
        if succeeded {
            store.revision += 1;
            let lease = put["lease"].as_str().expect("under a lease").to_owned();
            store.key = Some(Leased { value, lease, revision: store.revision });
        }
        succeeded
    };
    api.tell();
    Ok(Json(json!({ "header": api.store().header(), "succeeded": succeeded })))
}

async fn grant(State(api): State<LeaseApi>, Json(request): Json<Value>) -> Answer {
    let mut store = api.store();
    store.serves("")?;
    store.revision += 1;
    let id = store.revision.to_string();
    store.leases.insert(id.clone());
    Ok(Json(json!({ "header": store.header(), "ID": id, "TTL": request["TTL"] })))
}

async fn keepalive(State(api): State<LeaseApi>, Json(request): Json<Value>) -> Answer {
    let store = api.store();
    store.serves("")?;
    let id = request["ID"].as_str().expect("an id");
    let ttl = if store.leases.contains(id) { "2" } else { "0" };
    Ok(Json(json!({ "result": { "header": store.header(), "ID": id, "TTL": ttl } })))
}

async fn revoke(State(api): State<LeaseApi>, Json(request): Json<Value>) -> Answer {
    {
        let mut store = api.store();
        store.serves("")?;
        let id = request["ID"].as_str().expect("an id");
        store.leases.remove(id);
        if store.key.as_ref().is_some_and(|key| key.lease == id) {
            store.end_lease();
        }
    }
    api.tell();
    Ok(Json(json!({ "header": api.store().header() })))
}

/// One event at the next change is all that anybody waits for.
async fn watch_key(State(api): State<LeaseApi>) -> Result<Response, Away> {
    api.store().serves("")?;
    let mut changed = api.changed.subscribe();
    let event = futures_util::stream::once(async move {
        let _ = changed.changed().await;
        Ok::<_, std::convert::Infallible>(r#"{"result":{"events":[{"type":"DELETE"}]}}"#)
    });
    Ok(Body::from_stream(event).into_response())
}
