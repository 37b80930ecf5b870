//! The test service, with handlers that succeed, hang, stream and panic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::auth::Role;
use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use chassis::auth::{Need, Rule, rule};
use chassis::config::{Auth, Base};
use chassis::extract::{Body, Json, JsonBytes, Path, Query};
use chassis::problem::Problem;
use chassis::{Context, Service, ServiceConfig, StartError};
use http::{HeaderMap, HeaderName, HeaderValue};
use runtime::Spawn as _;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Config {
    #[serde(flatten)]
    pub(crate) base: Base,
    pub(crate) auth: Auth,
}

impl Default for Config {
    fn default() -> Self {
        Self { base: Base::new("trial", 3100, 3101), auth: Auth::default() }
    }
}

impl ServiceConfig for Config {
    const SERVICE: &'static str = "trial";
    const RULES: &'static [Rule] = &[
        rule("/items/{id}", Need::Named(Role::Read), Need::Named(Role::Write)),
        rule("/headers", Need::Below(Role::Read, "prefix"), Need::All(Role::Write)),
        rule("/quiet", Need::Known, Need::Known),
        rule("/events", Need::Open, Need::Open),
    ];

    fn base(&self) -> &Base {
        &self.base
    }

    fn auth(&self) -> Auth {
        self.auth.clone()
    }
}

#[derive(Deserialize)]
struct Page {
    limit: u32,
}

pub(crate) async fn start(context: Context<Config>) -> Result<Service, StartError> {
    let broken = Arc::new(Notify::new());
    let public = Router::new()
        .route("/echo", post(|Body(body): Body| async { body }))
        .route("/sum", post(sum))
        .route("/page", get(|Query(page): Query<Page>| async move { Json(page.limit) }))
        .route("/items/{id}", get(|Path(id): Path<u64>| async move { Json(id) }))
        .route("/panic", get(panics))
        .route("/panic/request-tasks", post(panic_in_request_tasks))
        .route("/panic/essential", post(panic_in_essential_task))
        .route("/panic/drain", post(panic_during_drain))
        .route("/slow", get(slow).post(slow))
        .route("/poll", get(poll))
        .route("/events", get(events))
        .route("/private-events", get(events))
        .route("/quiet", get(quiet))
        .route("/fail", post(fail))
        .route("/headers", get(headers))
        .route("/files/{count}", post(open_files))
        .route("/call/{port}", post(call))
        .route("/hop", get(hop))
        .with_state(Trial { context, broken: Arc::clone(&broken) });
    let failed = Box::pin(async move {
        broken.notified().await;
        "the log cannot be written: no space left".to_owned()
    });
    Ok(Service {
        public,
        front: None,
        peer: None,
        openapi: utoipa::openapi::OpenApi::default(),
        failed,
    })
}

#[derive(Clone)]
struct Trial {
    context: Context<Config>,
    broken: Arc<Notify>,
}

async fn fail(State(trial): State<Trial>) {
    trial.broken.notify_one();
}

/// Opens files and keeps them open, like a growing WAL.
async fn open_files(Path(count): Path<usize>) -> Result<(), Problem> {
    let files: Result<Vec<_>, _> = (0..count).map(|_| std::fs::File::open("/dev/null")).collect();
    files.map_err(|error| Problem::internal(&error))?.leak();
    Ok(())
}

/// Calls a local port.
async fn call(Path(port): Path<u16>) -> Result<(), Problem> {
    let url = client::Url::parse(&format!("http://127.0.0.1:{port}"));
    let url = url.map_err(|error| Problem::internal(&error))?;
    let peer = client::http::Client::new(client::http::Config::default(), [url])?;
    peer.call(http::Method::GET, "/").timeout(Duration::from_millis(300)).send().await?;
    Ok(())
}

/// Echoes the request headers.
async fn headers(headers: HeaderMap) -> Json<BTreeMap<String, String>> {
    let text = |(name, value): (&HeaderName, &HeaderValue)| {
        (name.to_string(), value.to_str().unwrap_or_default().to_owned())
    };
    Json(headers.iter().map(text).collect())
}

/// Calls this server's `/headers` as a service would call another.
async fn hop(State(trial): State<Trial>) -> Result<JsonBytes, Problem> {
    let url = format!("http://{}", trial.context.listen);
    let url = client::Url::parse(&url).map_err(|error| Problem::internal(&error))?;
    let peer = client::http::Client::new(client::http::Config::default(), [url])?;
    Ok(JsonBytes(peer.call(http::Method::GET, "/headers").send().await?.body))
}

#[derive(Deserialize)]
struct Sum {
    terms: Vec<u32>,
}

async fn sum(Json(sum): Json<Sum>) -> Json<u32> {
    Json(sum.terms.iter().sum())
}

async fn panics() -> &'static str {
    panic!("the secret is hunter2")
}

/// Returns true for each task of this request that has panicked.
async fn panic_in_request_tasks(State(Trial { context, .. }): State<Trial>) -> Json<[bool; 3]> {
    let task = context.tasks.spawn_for_request("doomed", async { panic!("injected") }).await;
    let subtask = runtime::spawn::<()>("doomed", async { panic!("injected") }).await;
    let blocking = runtime::spawn_blocking::<()>("doomed", || panic!("injected")).await;
    Json([task, subtask, blocking].map(|outcome| outcome.is_err_and(|error| error.is_panic())))
}

async fn panic_in_essential_task(State(Trial { context, .. }): State<Trial>) {
    context.tasks.spawn_essential("doomed", async { panic!("injected") });
}

async fn panic_during_drain(State(Trial { context, .. }): State<Trial>) {
    let draining = context.draining.clone();
    context.tasks.spawn_essential("doomed", async move {
        draining.cancelled().await;
        panic!("injected");
    });
}

async fn slow() -> &'static str {
    std::future::pending().await
}

async fn poll(State(Trial { context, .. }): State<Trial>) -> Result<Json<Option<u32>>, Problem> {
    let never = std::future::pending::<u32>();
    let minute = Duration::from_secs(60);
    Ok(Json(chassis::long_poll::wait(never, minute, None, &context.draining).await))
}

async fn events(State(Trial { context, .. }): State<Trial>) -> axum::response::Response {
    chassis::sse::response(
        futures_util::stream::pending::<chassis::sse::Event>(),
        &context.draining,
    )
}

/// Streams one chunk, pauses for 4 seconds, and streams another.
async fn quiet() -> axum::body::Body {
    let chunks = futures_util::stream::unfold(0, async |at| {
        if at == 1 {
            tokio::time::sleep(Duration::from_secs(4)).await;
        }
        let chunk = ["first,", "last"].get(at).copied()?;
        Some((Ok::<_, std::convert::Infallible>(chunk), at + 1))
    });
    axum::body::Body::from_stream(chunks)
}
