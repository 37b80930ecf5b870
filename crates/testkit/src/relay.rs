//! Fault-injecting TCP relay. A test puts it in front of a server and changes the state of the
//! link while connections are open.

#![expect(clippy::disallowed_methods, reason = "the tasks end with the relay")]

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const CHUNK_BYTES: usize = 64 << 10;
/// Chunks in flight per direction of a connection with [`Link::Latency`].
const MAX_CHUNKS_IN_FLIGHT: usize = 256;
const WATCH_REQUEST: &[u8] = b"POST /v3/watch";

/// The state of a link. Requests flow to the relay's target, and responses flow back.
///
/// A paused link keeps its connections open and delivers the data once it resumes, as TCP does
/// after packet loss. To its peers, the server looks frozen or partitioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// Forwards all data immediately.
    Open,
    /// Holds all data.
    Paused,
    /// Holds requests and forwards responses.
    RequestsPaused,
    /// Holds only connections that have carried an etcd watch, so the target still passes probes.
    WatchesPaused,
    /// Closes existing and new connections, and discards the data that was held.
    Cut,
    /// Limits each direction of each connection to this many KiB per second.
    Throttled(u32),
    /// Stalls for this long before each chunk of a response, like a server with a busy disk.
    SlowResponses(Duration),
    /// Delays all data without limiting throughput or changing its order.
    Latency {
        /// The minimum delay.
        delay: Duration,
        /// The upper limit of an additional random delay.
        jitter: Duration,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request,
    Response,
}

impl Link {
    fn is_paused(self, direction: Direction, is_watch: &AtomicBool) -> bool {
        match self {
            Self::Paused => true,
            Self::RequestsPaused => direction == Direction::Request,
            Self::WatchesPaused => is_watch.load(Ordering::Relaxed),
            _ => false,
        }
    }

    /// Returns the delay of a chunk of `len` bytes.
    fn delay(self, direction: Direction, len: usize) -> Duration {
        match self {
            Self::Throttled(kib) => Duration::from_secs(len as u64) / (1024 * kib),
            Self::SlowResponses(delay) if direction == Direction::Response => delay,
            Self::Latency { delay, jitter } => delay + jitter.mul_f64(rand::random()),
            _ => Duration::ZERO,
        }
    }

    /// Without read-ahead, the delays of successive chunks add up and the sender sees backpressure.
    fn max_chunks_in_flight(self) -> usize {
        if matches!(self, Self::Latency { .. }) { MAX_CHUNKS_IN_FLIGHT } else { 1 }
    }
}

/// A relay on a loopback port. Dropping it closes its connections.
///
/// Its address stays the same when the target changes, so it also gives a stable address to a
/// server that binds port 0 on every start.
#[derive(Debug)]
pub struct Relay {
    /// The relay's address, as `http://127.0.0.1:port`.
    pub url: String,
    link: watch::Sender<Link>,
    target: watch::Sender<Option<SocketAddr>>,
    _listener: JoinSet<()>,
}

impl Relay {
    /// Starts a relay with an open link. For `target`, see [`point_to`](Self::point_to).
    pub async fn start(target: Option<&str>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("the listener is bound"));
        let (link, link_receiver) = watch::channel(Link::Open);
        let (target, target_receiver) = watch::channel(target.map(parse_address));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                let Some(target) = *target_receiver.borrow() else { continue };
                let link = || link_receiver.clone();
                connections.spawn(relay_connection(client, target, link(), link()));
            }
        });
        Self { url, link, target, _listener: task }
    }

    /// Changes the state of the link, for existing and new connections.
    pub fn set(&self, link: Link) {
        self.link.send_replace(link);
    }

    /// Cuts the link, and waits until its connections are closed. Without that wait, a connection can
    /// miss a short cut.
    pub async fn cut(&self) {
        self.set(Link::Cut);
        // The listener has one receiver, and the connections have the others.
        let is_closed = async || self.link.receiver_count() == 1;
        crate::poll::eventually("the relay has closed its connections", is_closed).await;
    }

    /// Forwards new connections to `target`, given as `ip:port` or `http://ip:port`. With `None`,
    /// the relay closes them.
    pub fn point_to(&self, target: Option<&str>) {
        self.target.send_replace(target.map(parse_address));
    }
}

fn parse_address(target: &str) -> SocketAddr {
    let address = target.trim_start_matches("http://").trim_end_matches('/');
    address.parse().unwrap_or_else(|error| panic!("invalid relay target {target}: {error}"))
}

/// Relays one connection until either side closes it or a link is cut.
///
/// Use it in place of [`Relay`] when the link depends on the client, or differs by direction.
pub async fn relay_connection(
    client: TcpStream,
    target: SocketAddr,
    requests: watch::Receiver<Link>,
    responses: watch::Receiver<Link>,
) {
    if *requests.borrow() == Link::Cut {
        return;
    }
    let Ok(server) = TcpStream::connect(target).await else { return };
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let is_watch = AtomicBool::new(false);
    let cut = async |mut link: watch::Receiver<Link>| {
        let _ = link.wait_for(|link| *link == Link::Cut).await;
    };
    tokio::select! {
        // A cut takes precedence over data that is ready at the same time.
        biased;
        () = cut(requests.clone()) => {}
        () = cut(responses.clone()) => {}
        () = forward(from_client, to_server, requests, Direction::Request, &is_watch) => {}
        () = forward(from_server, to_client, responses, Direction::Response, &is_watch) => {}
    }
}

/// Forwards one direction of a connection until the sender has closed it and all data is delivered.
async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut link: watch::Receiver<Link>,
    direction: Direction,
    is_watch: &AtomicBool,
) {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut in_flight: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut is_open = true;
    loop {
        let may_read = is_open && in_flight.len() < link.borrow().max_chunks_in_flight();
        let next_due = in_flight.front().map(|(due, _)| *due);
        tokio::select! {
            read = from.read(&mut buffer), if may_read => {
                let Ok(len @ 1..) = read else {
                    is_open = false;
                    continue;
                };
                is_watch.fetch_or(buffer[..len].starts_with(WATCH_REQUEST), Ordering::Relaxed);
                let due = Instant::now() + link.borrow().delay(direction, len);
                in_flight.push_back((due, buffer[..len].to_vec()));
            }
            () = sleep_if_future(next_due), if next_due.is_some() => {
                let resumed = link.wait_for(|link| !link.is_paused(direction, is_watch)).await;
                let is_cut = resumed.map_or(true, |link| *link == Link::Cut);
                let (_, chunk) = in_flight.pop_front().expect("a chunk is due");
                if is_cut || to.write_all(&chunk).await.is_err() {
                    return;
                }
            }
            else => return,
        }
    }
}

/// Tokio rounds a timer up to the next millisecond, which would slow down an open link.
async fn sleep_if_future(due: Option<Instant>) {
    if let Some(due) = due.filter(|due| *due > Instant::now()) {
        sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a relay and both ends of a connection through it: the client's, then the server's.
    async fn connect() -> (Relay, TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Relay::start(Some(&listener.local_addr().unwrap().to_string())).await;
        let client = TcpStream::connect(parse_address(&relay.url)).await.unwrap();
        (relay, client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn paused_requests_arrive_only_after_link_opens() {
        let (relay, mut client, mut server) = connect().await;
        relay.set(Link::RequestsPaused);
        client.write_u8(1).await.unwrap();
        server.write_u8(2).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 2);
        assert!(tokio::time::timeout(Duration::from_millis(50), server.read_u8()).await.is_err());
        relay.set(Link::Open);
        assert_eq!(server.read_u8().await.unwrap(), 1);
    }

    #[tokio::test]
    async fn cut_discards_held_data() {
        let (relay, mut client, mut server) = connect().await;
        relay.set(Link::Paused);
        client.write_u8(1).await.unwrap();
        tokio::task::yield_now().await;
        relay.set(Link::Cut);
        assert!(server.read_u8().await.is_err());
    }

    #[tokio::test]
    async fn latency_keeps_order_and_delivers_data_sent_before_close() {
        let (relay, mut client, mut server) = connect().await;
        let delay = Duration::from_millis(20);
        relay.set(Link::Latency { delay, jitter: delay });
        let start = Instant::now();
        for byte in 0..50 {
            client.write_u8(byte).await.unwrap();
            tokio::task::yield_now().await;
        }
        drop(client);
        let mut received = Vec::new();
        server.read_to_end(&mut received).await.unwrap();
        assert!(received.into_iter().eq(0..50));
        assert!(start.elapsed() >= delay);
    }
}
