//! Port allocation for servers that cannot bind port 0, because their peers need the address in
//! advance or because they must restart on the same one.
//!
//! A port is not reserved between its allocation and the server's `bind`. Three rules keep others
//! from taking it:
//!
//! - Ports come from 10000..16000, below the kernel's ephemeral range. Otherwise an outgoing
//!   connection could take the port, even that of a peer that is dialing it.
//!   The tests of `quartet up` use the ports between the two ranges.
//! - A process claims a block of ports by listening on the first one, which excludes other test
//!   processes until it exits.
//! - It hands out the rest of the block in sequence, so its own tests do not get the same port.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

use mutex::Mutex;
use tokio::net::TcpSocket;

const FIRST_PORT: u16 = 10_000;
const BLOCK_SIZE: u16 = 30;
const BLOCK_COUNT: u16 = 200;
/// A process releases its oldest block beyond this number, so that a long run leaves some to others.
const MAX_CLAIMS: usize = 80;
/// Fixed ports within the range, which a local etcd or coordinator may need.
const RESERVED: [u16; 4] = [11_379, 12_379, 13_379, 14_379];

/// Returns `N` distinct loopback ports that have no listener.
#[must_use]
pub fn free_ports<const N: usize>() -> [u16; N] {
    static ALLOCATOR: Mutex<Allocator> = Mutex::new(Allocator::new());
    let mut allocator = ALLOCATOR.lock();
    std::array::from_fn(|_| allocator.allocate())
}

struct Allocator {
    claims: VecDeque<TcpListener>,
    /// The unused ports of the newest block.
    unused: Range<u16>,
}

impl Allocator {
    const fn new() -> Self {
        Self { claims: VecDeque::new(), unused: 0..0 }
    }

    fn allocate(&mut self) -> u16 {
        loop {
            match self.unused.find(|port| !RESERVED.contains(port) && is_free(*port)) {
                Some(port) => return port,
                None => self.claim_block(rand::random_range(0..BLOCK_COUNT)),
            }
        }
    }

    /// Claims the first unclaimed block from `preferred` on.
    fn claim_block(&mut self, preferred: u16) {
        let try_claim = |step: u16| {
            let first = FIRST_PORT + (preferred + step) % BLOCK_COUNT * BLOCK_SIZE;
            let claim = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
            Some((first, claim))
        };
        let claimed = (0..BLOCK_COUNT).find_map(try_claim);
        let (first, claim) = claimed.expect("a block of test ports is unclaimed");
        self.unused = first + 1..first + BLOCK_SIZE;
        self.claims.push_back(claim);
        if self.claims.len() > MAX_CLAIMS {
            self.claims.pop_front();
        }
    }
}

/// Probes a port without listening on it. A child process that another thread is spawning keeps a
/// copy of the socket until it calls `exec`, and a listening copy would block the server's `bind`.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket
        .set_reuseaddr(true)
        .and_then(|()| socket.bind((Ipv4Addr::LOCALHOST, port).into()))
        .is_ok()
}

/// Returns a loopback port that has no listener.
#[must_use]
pub fn free_port() -> u16 {
    free_ports::<1>()[0]
}

/// Returns `127.0.0.1` with a [`free_port`].
#[must_use]
pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// Returns a loopback address that refuses connections, and that the kernel assigns to no other
/// socket until the current runtime ends. A Tokio listener may bind it, also repeatedly.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the task ends with the test's runtime")]
pub fn reserved_address() -> SocketAddr {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("SO_REUSEADDR is supported");
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
    let address = socket.local_addr().expect("the socket is bound");
    tokio::spawn(async move {
        let _reservation = socket;
        std::future::pending::<()>().await;
    });
    address
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn allocators_that_prefer_same_block_share_no_port() {
        let mut allocators = [Allocator::new(), Allocator::new()];
        let mut ports = HashSet::new();
        for allocator in &mut allocators {
            allocator.claim_block(7);
            assert!((0..3 * BLOCK_SIZE).all(|_| ports.insert(allocator.allocate())));
        }
    }
}
