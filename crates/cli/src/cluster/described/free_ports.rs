//! Finds free ports for the listeners of a cluster.
//!
//! Nodes must know each other's addresses before they start, and keep them across restarts, so they
//! cannot bind port 0.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use anyhow::bail;
use rand::RngExt as _;

/// Below the range from which Linux takes the ports of outgoing connections. Otherwise a connection
/// could take the port of a node that is restarting.
const PORTS: Range<u16> = 10_000..32_768;
const MAX_ATTEMPTS: usize = 1_000;

/// Hands out even ports. Until it is dropped, it reserves each one by binding the next higher UDP
/// port, so that a concurrent `quartet up` cannot choose it before the node listens.
#[derive(Default)]
pub(super) struct FreePorts {
    reservations: Vec<UdpSocket>,
}

impl FreePorts {
    /// Returns an address on `host` that is free for TCP and for UDP, which DNS needs.
    pub(super) fn take(&mut self, host: IpAddr) -> anyhow::Result<SocketAddr> {
        let mut last_error = String::new();
        for _ in 0..MAX_ATTEMPTS {
            let even_port = rand::rng().random_range(PORTS) / 2 * 2;
            let address = SocketAddr::new(host, even_port);
            match reserve(address) {
                Ok(reservation) => {
                    self.reservations.push(reservation);
                    return Ok(address);
                }
                Err(error) => last_error = error.to_string(),
            }
        }
        bail!("cannot find a free port on {host}: {last_error}")
    }
}

fn reserve(address: SocketAddr) -> std::io::Result<UdpSocket> {
    let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, address.port() + 1))?;
    TcpListener::bind(address)?;
    UdpSocket::bind(address)?;
    Ok(reservation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taken_port_cannot_be_reserved_again() {
        let mut ports = FreePorts::default();
        let address = ports.take(Ipv4Addr::LOCALHOST.into()).unwrap();
        assert!(PORTS.contains(&address.port()));
        assert_eq!(reserve(address).unwrap_err().kind(), std::io::ErrorKind::AddrInUse);
    }
}
