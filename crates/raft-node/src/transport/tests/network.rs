//! A fault-injecting TCP proxy that can black-hole traffic or cut connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use runtime::Spawn as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Relays connections to a target address.
pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    state: Arc<State>,
    stop: CancellationToken,
}

#[derive(Default)]
struct State {
    /// Silently discards traffic in both directions.
    is_black_hole: AtomicBool,
    /// The number of response bytes after which a connection is cut. 0 disables this.
    cut_after: AtomicU64,
    connections: AtomicU64,
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Proxy {
    pub(super) async fn to(target: SocketAddr) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let state = Arc::new(State::default());
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let shared = state.clone();
        let ended = stop.clone();
        tasks.clone().spawn_until("proxy", stop.clone(), async move {
            loop {
                let (near, _) = socket.accept().await.unwrap();
                shared.connections.fetch_add(1, Ordering::Relaxed);
                let relaying = relay(near, target, shared.clone());
                tasks.spawn_for_request_until("relay", ended.clone(), relaying);
            }
        });
        Self { address, state, stop }
    }

    pub(super) fn black_hole(&self, is_black_hole: bool) {
        self.state.is_black_hole.store(is_black_hole, Ordering::Relaxed);
    }

    pub(super) fn cut_after(&self, bytes: u64) {
        self.state.cut_after.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn connections(&self) -> u64 {
        self.state.connections.load(Ordering::Relaxed)
    }
}

async fn relay(near: TcpStream, target: SocketAddr, state: Arc<State>) {
    let Ok(far) = TcpStream::connect(target).await else { return };
    let (near_read, near_write) = near.into_split();
    let (far_read, far_write) = far.into_split();
    // When either direction ends, both sockets are closed.
    tokio::select! {
        () = copy(near_read, far_write, &state, false) => {}
        () = copy(far_read, near_write, &state, true) => {}
    }
}

async fn copy(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, state: &State, is_response: bool) {
    let mut buffer = vec![0; 16 * 1024];
    let mut passed = 0;
    loop {
        let Ok(len @ 1..) = from.read(&mut buffer).await else { return };
        if state.is_black_hole.load(Ordering::Relaxed) {
            continue;
        }
        passed += len as u64;
        let cut_after = state.cut_after.load(Ordering::Relaxed);
        if to.write_all(&buffer[..len]).await.is_err()
            || (is_response && cut_after > 0 && cut_after <= passed)
        {
            return;
        }
    }
}
