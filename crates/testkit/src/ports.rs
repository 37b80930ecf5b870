//! Port allocation for servers that cannot bind port 0, because their peers need the address in
//! advance or because they must restart on the same one.
//!
//! A port is not reserved between its allocation and the server's `bind`. Three rules keep others
//! from taking it:
//!
//! - Ports come from 10000..20000, below the kernel's ephemeral range. Otherwise an outgoing
//!   connection could take the port, even that of a peer that is dialing it.
//! - One process hands out ports in sequence, so its tests do not get the same one.
//! - The sequence starts at an offset derived from the process ID, which separates test processes.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

const FIRST_PORT: u16 = 10_000;
const PORT_COUNT: u32 = 10_000;
/// Fixed ports within the range, which a local etcd or coordinator may need.
const RESERVED: [u16; 4] = [11_379, 12_379, 13_379, 14_379];

/// Returns `N` distinct loopback ports that have no listener.
#[must_use]
pub fn free_ports<const N: usize>() -> [u16; N] {
    static TRIED: Mutex<u32> = Mutex::new(0);
    let mut tried = TRIED.lock().unwrap_or_else(PoisonError::into_inner);
    std::array::from_fn(|_| {
        loop {
            *tried += 1;
            let port = FIRST_PORT + ((std::process::id() * 37 + *tried) % PORT_COUNT) as u16;
            if !RESERVED.contains(&port) && is_free(port) {
                return port;
            }
        }
    })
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
