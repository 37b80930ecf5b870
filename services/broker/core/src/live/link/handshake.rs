//! Opens a connection: an HTTP/1.1 upgrade on the peer listener, and an exchange of hello frames.
//!
//! Either broker may dial, so both may do so simultaneously. The one with the lower node ID is the
//! arbiter. It sends its hello only on the connection that it keeps, so the brokers never start a link
//! on a connection that is about to be closed.

use std::io;
use std::time::Duration;

use api::problem::Code;
use chassis::problem::Problem;
use client::peer::{DialError, PeerAddress};
use consensus::NodeId;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{HeaderMap, Request, StatusCode};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::LocalBroker;
use super::frame::{self, Control, Frame, Hello, PREFIX_BYTES};

/// The path of the link on the peer listener.
pub(crate) const PATH: &str = "/peer/v1/broker/live";
/// The protocol in the `Upgrade` header. A change that older readers cannot skip needs a new version.
pub(crate) const PROTOCOL: &str = "quartet-live/1";
/// Request headers with the IDs of the cluster and of both brokers, as 16 hex digits.
const CLUSTER: &str = "x-quartet-cluster";
const FROM: &str = "x-quartet-from";
const TO: &str = "x-quartet-to";
/// Timeout of each step of opening a connection.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_HELLO_BYTES: usize = 4 << 10;

pub(super) type Socket = TokioIo<Upgraded>;

/// A connection on which the peer has sent its hello.
pub(super) struct Connection {
    pub(super) socket: Socket,
    pub(super) hello: Hello,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("the peer responded with status {0}")]
    Status(StatusCode),
    #[error("the upgrade failed")]
    Http(#[from] hyper::Error),
    #[error("the connection failed")]
    Io(#[from] io::Error),
    #[error("the peer did not start with a valid hello frame")]
    NoHello,
    #[error("timed out waiting for the peer")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

impl LocalBroker {
    /// Returns true if this broker chooses the connection of its link with `peer`.
    pub(super) fn is_arbiter_for(&self, peer: NodeId) -> bool {
        self.node < peer
    }

    pub(super) async fn dial(&self, peer: NodeId, url: &str) -> Result<Connection, HandshakeError> {
        let address = PeerAddress::parse(url)?;
        let mut connection = address.dial(&self.trust, STEP_TIMEOUT, &self.tasks).await?;
        let request = Request::get(PATH)
            .header(HOST, address.authority())
            .header(CONNECTION, "upgrade")
            .header(UPGRADE, PROTOCOL)
            .header(CLUSTER, format!("{:016x}", self.cluster))
            .header(FROM, format!("{:016x}", self.node.0))
            .header(TO, format!("{:016x}", peer.0))
            .body(String::new())
            .map_err(|_| DialError::InvalidUrl { url: url.to_owned() })?;
        let response = timeout(STEP_TIMEOUT, connection.sender.send_request(request)).await??;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(HandshakeError::Status(response.status()));
        }
        self.greet(peer, hyper::upgrade::on(response)).await
    }

    /// Validates the request of a dialing broker, and returns that broker's ID.
    pub(super) fn check_request(&self, headers: &HeaderMap) -> Result<NodeId, Problem> {
        if headers.get(UPGRADE).is_none_or(|protocol| protocol != PROTOCOL) {
            let detail = format!("this endpoint only accepts an upgrade to {PROTOCOL}");
            return Err(Problem::new(Code::InvalidRequest, detail));
        }
        let id = |name: &str| {
            let text = headers.get(name).and_then(|value| value.to_str().ok());
            text.and_then(|text| u64::from_str_radix(text, 16).ok()).ok_or_else(|| {
                Problem::new(Code::InvalidRequest, format!("{name} must be a hexadecimal ID"))
            })
        };
        if id(CLUSTER)? != self.cluster {
            let detail = "the dialing broker belongs to another cluster; compare cluster.token on \
                both brokers";
            return Err(Problem::new(Code::Conflict, detail));
        }
        if id(TO)? != self.node.0 {
            let detail = "the request is for another broker that previously used this address";
            return Err(Problem::new(Code::Conflict, detail));
        }
        id(FROM).map(NodeId)
    }

    /// Completes the upgrade and reads the peer's hello. An arbiter sends its own when the session starts.
    pub(super) async fn greet(
        &self,
        peer: NodeId,
        upgrade: OnUpgrade,
    ) -> Result<Connection, HandshakeError> {
        let greeting = async {
            let mut socket = TokioIo::new(upgrade.await?);
            if !self.is_arbiter_for(peer) {
                let mut hello = Vec::new();
                Control::Hello(self.hello.clone()).encode(&mut hello);
                socket.write_all(&hello).await?;
                socket.flush().await?;
            }
            let hello = read_hello(&mut socket).await?;
            Ok(Connection { socket, hello })
        };
        timeout(STEP_TIMEOUT, greeting).await?
    }
}

async fn read_hello(socket: &mut Socket) -> Result<Hello, HandshakeError> {
    let mut prefix = [0; PREFIX_BYTES];
    socket.read_exact(&mut prefix).await?;
    let Ok(length @ ..=MAX_HELLO_BYTES) = frame::length(prefix) else {
        return Err(HandshakeError::NoHello);
    };
    let mut bytes = vec![0; length];
    socket.read_exact(&mut bytes).await?;
    match frame::decode(&bytes) {
        Ok(Frame::Control(Control::Hello(hello))) => Ok(hello),
        _ => Err(HandshakeError::NoHello),
    }
}
