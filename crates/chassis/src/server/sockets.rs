//! The listening sockets. They are bound first, so that a port in use fails startup early.

use std::io;

use runtime::net::TcpListener;

use crate::config::{Endpoint, Purpose};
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
    pub(crate) async fn bind(endpoints: &[Endpoint]) -> Result<Self, StartError> {
        let (peer, public) =
            endpoints.iter().partition(|endpoint| endpoint.purpose == Purpose::Peers);
        Ok(Self { public: bind_all(public).await?, peer: bind_all(peer).await })
    }

    /// Returns the endpoints that are bound.
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let sockets = self.public.iter().chain(self.peer.iter().flatten());
        sockets.map(|socket| socket.endpoint).collect()
    }
}

async fn bind_all(endpoints: Vec<&Endpoint>) -> Result<Vec<Socket>, StartError> {
    let mut sockets = Vec::new();
    for endpoint in endpoints {
        let failed = |error| cannot_listen(endpoint, error);
        let listener = TcpListener::bind(endpoint.address).await.map_err(failed)?;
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
