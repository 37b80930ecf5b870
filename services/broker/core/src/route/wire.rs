//! The wire format of the peer RPC: a [`Header`], then the operation, both in postcard.

use std::sync::Arc;
use std::time::Duration;

use chassis::payload::Parts;
use client::http::{Client, Config};
use client::{TlsConfig, Url};
use consensus::{GroupId, NodeId};
use postcard::ser_flavors::Flavor;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use super::OpKind;
use crate::error::{LogError, MessageError};

/// The path of the peer RPC on the peer listener.
pub(crate) const PATH: &str = "/peer/v1/broker";
/// The media type of requests and replies.
pub(crate) const MEDIA_TYPE: &str = "application/vnd.quartet.broker.v1+postcard";
/// The version of [`Header`] and of what follows it.
pub(crate) const VERSION: u8 = 1;
/// Maximum size of a request or reply.
pub(crate) const MAX_BYTES: usize = 64 << 20;

/// The header that precedes an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) version: u8,
    /// The id of the caller's cluster.
    pub(crate) cluster: u64,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) kind: OpKind,
    pub(crate) group: GroupId,
}

/// Interval between the calls that the circuit breaker admits to a failing peer.
const BREAKER_INTERVAL: Duration = Duration::from_millis(100);

/// Creates an HTTP client for the peer listener at `url`.
pub(super) fn client(url: &Url, trust: &Arc<TlsConfig>, max_reply_bytes: usize) -> Option<Client> {
    Client::new(client_config(trust, max_reply_bytes), [url.clone()]).ok()
}

pub(super) fn client_config(trust: &Arc<TlsConfig>, max_reply_bytes: usize) -> Config {
    let user_agent = concat!("quartet-broker/", env!("CARGO_PKG_VERSION"));
    // A restarted broker can lead immediately, and no other one can then take its calls.
    let breaker = resilience::breaker::Config {
        open_min: BREAKER_INTERVAL,
        open_max: BREAKER_INTERVAL,
        probe_timeout: BREAKER_INTERVAL,
        ramp: Duration::ZERO,
        ..Config::default().breaker
    };
    Config { max_reply_bytes, breaker, user_agent, trust: Arc::clone(trust), ..Config::default() }
}

pub(crate) fn encode(header: &Header, op: &impl Serialize) -> Vec<u8> {
    let bytes =
        postcard::to_extend(header, Vec::new()).and_then(|bytes| postcard::to_extend(op, bytes));
    bytes.expect("encoding an operation into a Vec cannot fail")
}

/// Encodes a reply without copying the large payloads that other replies also carry.
pub(crate) fn encode_reply(reply: &impl Serialize) -> Parts {
    let encoded = postcard::serialize_with_flavor(reply, PartsFlavor::default());
    encoded.expect("encoding a reply into memory cannot fail")
}

#[derive(Default)]
struct PartsFlavor(Parts);

impl Flavor for PartsFlavor {
    type Output = Parts;

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.tail().push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.put(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Parts> {
        Ok(self.0)
    }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}

/// Decodes a peer's reply. If it is unreadable, the peer may still have executed the request.
pub(super) fn decode_outcome<R: DeserializeOwned>(body: &[u8]) -> Result<R, MessageError> {
    decode(body).unwrap_or_else(|| Err(LogError::Indeterminate.into()))
}

/// Decodes the last field of a request or reply, which older releases omit and ignore.
#[expect(clippy::unnecessary_wraps, reason = "serde requires this signature")]
pub(crate) fn default_if_absent<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

pub(crate) fn decode_header(bytes: &[u8]) -> Option<(Header, &[u8])> {
    postcard::take_from_bytes(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_round_trips() {
        let header = Header {
            version: VERSION,
            cluster: 7,
            from: NodeId(1),
            to: NodeId(2),
            kind: OpKind::Peek,
            group: GroupId(9),
        };
        let bytes = encode(&header, &(3_u64, "x"));
        let (read, rest) = decode_header(&bytes).unwrap();
        assert_eq!(read, header);
        assert_eq!(decode::<(u64, String)>(rest), Some((3, "x".to_owned())));
        assert!(decode_header(&bytes[..3]).is_none());
    }
}
