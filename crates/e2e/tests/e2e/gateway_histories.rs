//! Histories of default requests through the gateway stay linearizable while responses are lost.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use mutex::Mutex;
use reqwest::RequestBuilder;
use sim::Rng;
use sim::history::{History, Outcome};
use sim::linearizability::check;
use sim::linearizability::kv::{Kv, Op, Ret};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::node::{Node, ok, replicas, trio};

const CLIENTS: u64 = 4;
const OPERATIONS_PER_CLIENT: u64 = 200;
/// The number of operations after which the clients move to a new key, which bounds the search.
const OPERATIONS_PER_KEY: u64 = 50;
/// One of this many writes loses its response.
const LOSS_PERIOD: u64 = 8;
/// The number of operations that other clients complete before the gateway notices a loss.
const OVERTAKING_OPERATIONS: u64 = 6;
/// Ends the wait for those operations if no other client is running.
const OVERTAKING_TIMEOUT: Duration = Duration::from_millis(300);
const SEARCH_BUDGET: u64 = 10_000_000;

/// The state that the clients and the links share.
#[derive(Default)]
struct Run {
    history: Mutex<History<Op, Ret>>,
    /// A logical clock, which advances with each invocation and completion.
    clock: AtomicU64,
    completed: watch::Sender<u64>,
    writes: AtomicU64,
    lost: AtomicU64,
}

/// Relays connections to a node, and returns the URL of the link.
async fn start_lossy_link(node: &Node, run: &Arc<Run>, tasks: &mut JoinSet<()>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let port = node.port();
    let run = Arc::clone(run);
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            connections.spawn(relay(client, port, Arc::clone(&run)));
        }
    });
    url
}

/// Closes the connection in place of the response to some writes, as a node does that crashes after
/// its commit.
async fn relay(mut client: TcpStream, port: u16, run: Arc<Run>) -> std::io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut request = vec![0; 8192];
    let mut response = vec![0; 8192];
    let mut loses_response = false;
    loop {
        tokio::select! {
            len = client.read(&mut request) => {
                let len @ 1.. = len? else { return Ok(()) };
                if request[..len].starts_with(b"PUT /v1/kv/r") {
                    loses_response = run.writes.fetch_add(1, SeqCst).is_multiple_of(LOSS_PERIOD);
                }
                server.write_all(&request[..len]).await?;
            }
            len = server.read(&mut response) => {
                let len @ 1.. = len? else { return Ok(()) };
                if loses_response {
                    break;
                }
                client.write_all(&response[..len]).await?;
            }
        }
    }
    run.lost.fetch_add(1, SeqCst);
    let mut completed = run.completed.subscribe();
    let goal = *completed.borrow() + OVERTAKING_OPERATIONS;
    let overtaken = async { completed.wait_for(|count| *count >= goal).await.is_ok() };
    let _ = tokio::time::timeout(OVERTAKING_TIMEOUT, overtaken).await;
    Ok(())
}

/// A value that a client has read, with its entity tag.
struct Version {
    key: String,
    value: String,
    tag: String,
}

struct RegisterClient<'a> {
    process: u64,
    gateway: &'a Node,
    service: &'a str,
    run: &'a Run,
    last_read: Option<Version>,
}

impl RegisterClient<'_> {
    async fn run(mut self) {
        let mut rng = Rng::new(self.process);
        for number in 0..OPERATIONS_PER_CLIENT {
            let key = format!("r{}", *self.run.completed.borrow() / OPERATIONS_PER_KEY);
            let value = format!("{}-{number}", self.process);
            let (op, request) = self.draw(&mut rng, key, value);
            let now = self.run.clock.fetch_add(1, SeqCst);
            let call = self.run.history.lock().call(self.process, now, op.clone());
            let outcome = self.send(op, request).await;
            let now = self.run.clock.fetch_add(1, SeqCst);
            self.run.history.lock().end(call, now, outcome);
            self.run.completed.send_modify(|count| *count += 1);
        }
    }

    fn draw(&self, rng: &mut Rng, key: String, value: String) -> (Op, RequestBuilder) {
        let path = format!("/{}/v1/kv/{key}", self.service);
        let put = self.gateway.put(&path).body(value.clone());
        let last_read = self.last_read.as_ref().filter(|version| version.key == key);
        match (rng.index(10), last_read) {
            (0..5, _) => (Op::Get { key }, self.gateway.get(&path)),
            (5, Some(version)) => {
                let expected = Some(version.value.clone());
                (Op::Cas { key, expected, value }, put.header("if-match", &version.tag))
            }
            _ => (Op::Put { key, value }, put),
        }
    }

    async fn send(&mut self, op: Op, request: RequestBuilder) -> Outcome<Ret> {
        let response = request.send().await.expect("the gateway responds");
        match (op, response.status().as_u16()) {
            (Op::Get { key }, 200) => {
                let tag = response.headers()["etag"].to_str().unwrap().to_owned();
                let value = response.text().await.unwrap();
                self.last_read = Some(Version { key, value: value.clone(), tag });
                Outcome::Done(Ret::Value(Some(value)))
            }
            (Op::Get { .. }, 404) => Outcome::Done(Ret::Value(None)),
            (Op::Put { .. }, 200 | 201) => Outcome::Done(Ret::Written),
            (Op::Cas { .. }, 200) => Outcome::Done(Ret::Swapped(true)),
            (Op::Cas { .. }, 412) => Outcome::Done(Ret::Swapped(false)),
            (_, 502 | 503) => Outcome::Failed,
            (_, 504) => Outcome::Unknown,
            (op, status) => panic!("{op:?} returned {status}"),
        }
    }
}

async fn assert_linearizable(nodes: &[Node]) {
    let service = nodes[0].service();
    let run = Arc::new(Run::default());
    let mut links = JoinSet::new();
    let mut settings = format!("[upstreams.{service}]\nendpoints = [");
    for node in nodes {
        write!(settings, "{:?},", start_lossy_link(node, &run, &mut links).await).unwrap();
    }
    settings.push_str("]\n");
    let gateway = Node::start_with("gateway", &settings).await;
    ok(gateway.put(&format!("/{service}/v1/kv/first")).body("1")).await;

    let client = |process| RegisterClient {
        process,
        gateway: &gateway,
        service,
        run: &run,
        last_read: None,
    };
    join_all((0..CLIENTS).map(|process| client(process).run())).await;

    let history = run.history.lock();
    check(&Kv, &history, SEARCH_BUDGET).demand();
    let lost = run.lost.load(SeqCst);
    let operations = history.operations().iter();
    let unfinished = operations.filter(|operation| operation.result().is_none()).count() as u64;
    assert!(lost >= 20, "only {lost} responses were lost");
    assert!(unfinished < lost / 2, "{unfinished} operations failed for {lost} lost responses");
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_history_with_lost_responses_is_linearizable() {
    assert_linearizable(&trio().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_history_with_lost_responses_is_linearizable() {
    assert_linearizable(&replicas("failover = 'manual'").await).await;
}
