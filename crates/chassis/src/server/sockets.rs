//! The listening sockets. They are bound first, so that a port in use fails startup early.

use std::io;
use std::net::SocketAddr;

use runtime::net::TcpListener;

use crate::config::{Endpoint, Purpose, ServiceInfo};
use crate::start_error::StartError;

#[derive(Debug)]
pub(super) struct Socket {
    /// Has the bound address, with its actual port.
    pub(super) endpoint: Endpoint,
    pub(super) listener: TcpListener,
}

#[derive(Debug)]
pub(crate) struct Sockets {
    /// All but the peer sockets, starting with that of `listen`.
    pub(super) public: Vec<Socket>,
    /// A bind error matters only if the service has peers.
    pub(super) peer: Result<Vec<Socket>, StartError>,
}

impl Sockets {
    pub(crate) async fn bind(info: &ServiceInfo) -> Result<Self, StartError> {
        let endpoints = &info.endpoints;
        // An unused `peer_listen` must not take IPv4 from a listener on `[::]`.
        let is_used = |endpoint: &&Endpoint| info.is_stateful || endpoint.purpose != Purpose::Peers;
        let used: Vec<_> =
            endpoints.iter().filter(is_used).map(|endpoint| endpoint.address).collect();
        let (peer, public) =
            endpoints.iter().partition(|endpoint| endpoint.purpose == Purpose::Peers);
        Ok(Self { public: bind_all(public, &used).await?, peer: bind_all(peer, &used).await })
    }

    /// Returns the endpoints that are bound.
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let sockets = self.public.iter().chain(self.peer.iter().flatten());
        sockets.map(|socket| socket.endpoint).collect()
    }
}

async fn bind_all(
    endpoints: Vec<&Endpoint>,
    used: &[SocketAddr],
) -> Result<Vec<Socket>, StartError> {
    let mut sockets = Vec::new();
    for endpoint in endpoints {
        let failed = |error| cannot_listen(endpoint, error);
        let listener = TcpListener::bind_among(endpoint.address, used).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        sockets.push(Socket { endpoint: Endpoint { address, ..*endpoint }, listener });
    }
    Ok(sockets)
}

pub(crate) fn cannot_listen(
    Endpoint { key, address, .. }: &Endpoint,
    error: io::Error,
) -> StartError {
    StartError::with_source(format!("cannot listen on {address}; choose another `{key}`"), error)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use runtime::dual_stack::bind_udp;
    use tokio::net::TcpStream;

    use super::*;

    fn endpoint(address: SocketAddr) -> Endpoint {
        Endpoint {
            key: "listen",
            purpose: Purpose::Clients,
            address,
            is_tls: false,
            is_public_https: false,
            is_exposed: false,
        }
    }

    #[tokio::test]
    async fn wildcards_serve_both_families_in_either_order_and_alone() {
        for hosts in [&["0.0.0.0", "[::]"][..], &["[::]", "0.0.0.0"], &["[::]"]] {
            let port = testkit::free_port();
            let addresses: Vec<SocketAddr> =
                hosts.iter().map(|host| format!("{host}:{port}").parse().unwrap()).collect();
            let endpoints: Vec<_> = addresses.iter().copied().map(endpoint).collect();
            let _tcp = bind_all(endpoints.iter().collect(), &addresses).await.unwrap();
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
            TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.unwrap();
            let mut udp = Vec::new();
            for address in &addresses {
                udp.push(bind_udp(*address, &addresses).await.unwrap());
            }
        }
    }
}
