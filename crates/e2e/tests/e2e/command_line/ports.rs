//! Reserves the ports of a local cluster, also against other test processes.

use std::net::Ipv4Addr;
use std::ops::Range;

use testkit::free_port;
use tokio::net::TcpSocket;

/// The standard ports of the five nodes that these tests start, with their optional listeners.
const USED_PORTS: [u16; 17] = [
    2379, 2380, 4222, 5672, 6300, 6301, 6379, 7070, 7071, 8080, 8081, 8500, 8600, 9092, 16300,
    16301, 16479,
];
/// The client ports of the other possible nodes, which `quartet status` probes, and the peer ports of
/// the other brokers and coordinators. Most are in the ephemeral range, so only a reservation keeps them free.
const OTHER_PORTS: [u16; 11] =
    [17070, 17071, 18080, 22379, 22380, 26300, 27070, 27071, 28080, 32379, 32380];

/// These offsets put the used ports above those of [`free_port`] and below the ephemeral range.
const OFFSETS: Range<u16> = 13_700..16_288;

/// A port offset at which no other test listens until this value is dropped.
pub(super) struct Reservation {
    pub(super) offset: u16,
    _sockets: Vec<TcpSocket>,
}

impl Reservation {
    pub(super) fn new() -> Self {
        let first = usize::from(free_port()) % OFFSETS.len();
        let mut candidates = OFFSETS.cycle().skip(first).take(OFFSETS.len());
        candidates.find_map(Self::at).expect("an offset is free")
    }

    fn at(offset: u16) -> Option<Self> {
        let ports = USED_PORTS.iter().chain(&OTHER_PORTS);
        let sockets = ports.map(|port| reserve(port + offset)).collect::<Option<_>>()?;
        Some(Self { offset, _sockets: sockets })
    }
}

/// Returns a socket that holds `port` and refuses connections, or `None` if the port is in use.
fn reserve(port: u16) -> Option<TcpSocket> {
    let socket = TcpSocket::new_v4().unwrap();
    // Without `SO_REUSEADDR`, this conflicts with every other socket, including a reservation.
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).ok()?;
    // Now a server can listen on the port, but the kernel still does not assign it for port 0.
    socket.set_reuseaddr(true).unwrap();
    Some(socket)
}

#[test]
fn test_clusters_share_no_port() {
    let reservation = Reservation::new();
    assert!(Reservation::at(reservation.offset).is_none());
    let redis_on_gateway_port = reservation.offset + 8080 - 6379;
    assert!(Reservation::at(redis_on_gateway_port).is_none());
    for port in USED_PORTS {
        assert!(port + OFFSETS.start >= 16_000, "`free_port` may return port {port}");
        assert!(port + OFFSETS.end <= 32_768, "port {port} may be in the ephemeral range");
    }
}
