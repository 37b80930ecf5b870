//! Closed-loop HTTP/1.1 load generator, with one request in flight per connection.
//!
//! It shares the machine with the servers that it measures, so it minimizes its own CPU time:
//! requests are encoded in advance, buffers are reused, and each thread has its own runtime.
//!
//! **Invariant:** a connection sends its next request only after the previous response, and never
//! ahead of its schedule. A slow server therefore receives fewer requests, and a late response
//! counts with its full latency.

mod connection;
mod failover_client;
mod raw;
mod requests;
mod stats;
mod stream;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

pub(crate) use connection::{Connection, Endpoint, RetryPolicy};
pub(crate) use failover_client::FailoverClient;
pub(crate) use raw::{EncodedRequest, RawConnection};
pub(crate) use requests::{Requests, get, get_as, post, post_json, request};
pub(crate) use stats::{Stats, Window};
pub(crate) use stream::{ReadBuffer, Stream};

/// Time for connections to open and caches to fill before a measurement starts.
pub(crate) const WARM_UP: Duration = Duration::from_millis(500);
/// Time allowed for the responses that are outstanding at the end of the window.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(10);
const SEED: u64 = 1;

/// The parameters of one load run.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    /// The connections are assigned to these in round-robin order.
    endpoints: Vec<Endpoint>,
    connections: u16,
    requests: Arc<Requests>,
    pub(crate) window: Window,
    threads: u8,
    /// Interval between the requests of one connection. Zero means no pacing.
    interval: Duration,
    /// Mean pause before a retry after an overload response. `None` makes such a response an error.
    retry_pause: Option<Duration>,
}

impl Load {
    /// Creates an unpaced load. Its warm-up starts now, and is followed by a window of `length`.
    pub(crate) fn new(
        endpoints: Vec<Endpoint>,
        connections: u16,
        requests: Arc<Requests>,
        length: Duration,
        threads: u8,
    ) -> Self {
        let window = Window::after(WARM_UP, length);
        Self {
            endpoints,
            connections,
            requests,
            window,
            threads,
            interval: Duration::ZERO,
            retry_pause: None,
        }
    }

    /// Limits each connection to one request per `interval`.
    pub(crate) fn paced(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Retries a request after an overload response, with a random pause of 0.5 to 1.5 times
    /// `pause`. It ignores `Retry-After`, whose whole seconds would leave the server idle.
    pub(crate) fn retrying(self, pause: Duration) -> Self {
        Self { retry_pause: Some(pause), ..self }
    }

    /// Sends requests from dedicated threads until the window ends.
    pub(crate) async fn run(self) -> anyhow::Result<Stats> {
        let load = Arc::new(self);
        let threads = (0..load.threads).map(async |thread| {
            let load = load.clone();
            let work = async move || Ok(run_thread(load, thread).await);
            on_thread(&format!("load-{thread}"), work).await
        });
        let mut total = Stats::new();
        try_join_all(threads).await?.iter().for_each(|stats| total.add(stats));
        Ok(total)
    }
}

/// Runs `work` on a dedicated thread with its own runtime, so that other tasks cannot delay it.
#[expect(clippy::disallowed_methods, reason = "a load generator is not a node")]
pub(crate) async fn on_thread<T, F>(name: &str, work: F) -> anyhow::Result<T>
where
    T: Send + 'static,
    F: AsyncFnOnce() -> anyhow::Result<T> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start a runtime")?;
        LocalSet::new().block_on(&runtime, work())
    };
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            // The receiver is gone after Ctrl-C.
            let _ = sender.send(run());
        })
        .context("cannot start a thread")?;
    receiver.await.context("a load generator thread panicked")?
}

/// Runs one thread's share of the connections.
async fn run_thread(load: Arc<Load>, thread: u8) -> Stats {
    let stats = Rc::new(RefCell::new(Stats::new()));
    let mut loops = JoinSet::new();
    for number in (thread.into()..load.connections.into()).step_by(load.threads.into()) {
        loops.spawn_local(run_connection(load.clone(), number, stats.clone()));
    }
    let all = async { while loops.join_next().await.is_some() {} };
    if timeout_at(load.window.end + DRAIN_TIMEOUT, all).await.is_err() {
        let message = || format!("no response within {DRAIN_TIMEOUT:?}");
        stats.borrow_mut().fail(loops.len() as u64, message);
    }
    // Unfinished loops still hold a reference.
    stats.replace(Stats::new())
}

/// Runs the request loop of one connection, and reconnects after an error.
async fn run_connection(load: Arc<Load>, number: usize, stats: Rc<RefCell<Stats>>) {
    let endpoint = &load.endpoints[number % load.endpoints.len()];
    let mut random = StdRng::seed_from_u64(SEED + number as u64);
    let mut open = None;
    // A rejected request, and the time of its first attempt.
    let mut retry = None;
    // Stagger the first requests of paced connections.
    let mut due = Instant::now() + load.interval.mul_f64(random.random());
    loop {
        if !load.interval.is_zero() {
            sleep_until(due).await;
            due += load.interval;
        }
        let connection = match &mut open {
            Some(connection) => connection,
            closed => match RawConnection::open(endpoint).await {
                Ok(connection) => closed.insert(connection),
                Err(error) => {
                    stats.borrow_mut().fail(1, || format!("{error:#}"));
                    sleep(RECONNECT_DELAY).await;
                    if Instant::now() >= load.window.end {
                        return;
                    }
                    continue;
                }
            },
        };
        let sent = Instant::now();
        // Retries continue after the window, or the latencies would omit the longest waits.
        let (request, first_sent) = match retry.take() {
            Some(retry) => retry,
            None if sent >= load.window.end => return,
            None => (load.requests.pick(&mut random), sent),
        };
        let response = connection.send(request).await;
        let now = Instant::now();
        if response.is_err() || connection.is_closing {
            open = None;
        }
        match (response, load.retry_pause) {
            (Ok(response), pause) if load.requests.accepts(&response) => {
                let mut stats = stats.borrow_mut();
                stats.record(load.window, sent, now);
                if pause.is_some() {
                    stats.record_with_retries(load.window, first_sent, now);
                }
            }
            (Ok(response), Some(pause)) if response.is_overload() => {
                stats.borrow_mut().record_rejection(load.window, now);
                retry = Some((request, first_sent));
                sleep(pause.mul_f64(random.random_range(0.5..1.5))).await;
            }
            (Ok(response), _) => {
                stats.borrow_mut().fail(1, || format!("{endpoint} returned {response}"));
            }
            (Err(error), _) => stats.borrow_mut().fail(1, || format!("{endpoint}: {error:#}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Responds to each read, which is one request, with the same bytes.
    #[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
    async fn serve(listener: TcpListener, response: &'static str) {
        let mut connections = JoinSet::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut request = [0; 4096];
                while stream.read(&mut request).await.is_ok_and(|read| read != 0) {
                    if stream.write_all(response.as_bytes()).await.is_err() {
                        return;
                    }
                }
            });
        }
    }

    async fn run(response: &'static str) -> Stats {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let request = http::Request::get("/").body(bytes::Bytes::new()).unwrap();
        let length = Duration::from_millis(100);
        let endpoints = vec![Endpoint::parse(&url).unwrap()];
        let mut load = Load::new(endpoints, 3, Arc::new(Requests::new([request], 2)), length, 2);
        load.window = Window::after(Duration::from_millis(20), length);
        tokio::select! {
            stats = load.run() => stats.unwrap(),
            () = serve(listener, response) => unreachable!("the listener stays open"),
        }
    }

    #[tokio::test]
    async fn load_counts_valid_responses_and_reports_others_as_errors() {
        let good = run("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await;
        assert!(good.completed > 0 && good.errors == 0, "{good:?}");
        for bad in [
            "HTTP/1.1 500 No\r\ncontent-length: 2\r\n\r\nok",
            "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n!",
            "HTTP/1.1 200 OK\r\n\r\n",
        ] {
            let stats = run(bad).await;
            assert!(stats.completed == 0 && stats.errors > 0, "{bad:?}: {stats:?}");
        }
    }

    /// Runs one retrying connection against a server that sends `responses` in order. Returns once
    /// the client has processed them all, which its next request shows.
    async fn run_with_retries(responses: &[&str], pause: Duration) -> Stats {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Requests::new([get("/")], 0));
        let length = Duration::from_secs(3_600);
        let mut load = Load::new(vec![Endpoint::parse(&url).unwrap()], 1, requests, length, 1);
        load.window = Window::after(Duration::ZERO, length);
        let server = async {
            let mut stream = listener.accept().await.unwrap().0;
            let mut request = [0; 4096];
            for response in responses {
                assert_ne!(stream.read(&mut request).await.unwrap(), 0);
                stream.write_all(response.as_bytes()).await.unwrap();
                if response.contains("connection: close") {
                    stream = listener.accept().await.unwrap().0;
                }
            }
            assert_ne!(stream.read(&mut request).await.unwrap(), 0);
        };
        let stats = Rc::new(RefCell::new(Stats::new()));
        tokio::select! {
            () = server => stats.replace(Stats::new()),
            () = run_connection(Arc::new(load.retrying(pause)), 0, stats.clone()) => {
                unreachable!("the window stays open")
            }
        }
    }

    const SUCCESS: &str = "HTTP/1.1 204 No Content\r\n\r\n";

    #[tokio::test]
    async fn overload_response_is_retried_and_counts_as_neither_success_nor_error() {
        let responses = [
            "HTTP/1.1 503 No\r\ncontent-length: 21\r\n\r\n{\"code\":\"overloaded\"}",
            "HTTP/1.1 429 No\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            SUCCESS,
        ];
        let stats = run_with_retries(&responses, Duration::from_millis(2)).await;
        assert_eq!((stats.completed, stats.rejected, stats.errors), (1, 2, 0), "{stats:?}");
        assert!(stats.quantile_with_retries_ms(1.0).unwrap() >= stats.quantile_ms(1.0));
        // The two pauses last at least 1 ms each.
        assert!(stats.quantile_with_retries_ms(1.0).unwrap() >= 2.0);
    }

    #[tokio::test]
    async fn other_503_response_is_error_despite_retries() {
        let no_leader = "HTTP/1.1 503 No\r\ncontent-length: 20\r\n\r\n{\"code\":\"no_leader\"}";
        let stats = run_with_retries(&[no_leader, SUCCESS], Duration::ZERO).await;
        assert_eq!((stats.completed, stats.rejected, stats.errors), (1, 0, 1), "{stats:?}");
    }
}
