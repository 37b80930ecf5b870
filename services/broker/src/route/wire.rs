//! The wire format of the peer RPC: a [`Header`], then the operation, both in postcard.

use consensus::{GroupId, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::OpKind;

/// Where brokers call each other, on the peer listener.
pub(crate) const PATH: &str = "/peer/v1/broker";
/// What calls and answers are.
pub(crate) const MEDIA_TYPE: &str = "application/vnd.quartet.broker.v1+postcard";
/// The version of [`Header`] and of what follows it.
pub(crate) const VERSION: u8 = 1;
/// The longest call or answer, in bytes.
pub(crate) const MAX_BYTES: usize = 64 << 20;

/// What stands before an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) version: u8,
    /// Which cluster both belong to.
    pub(crate) cluster: u64,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) kind: OpKind,
    pub(crate) group: GroupId,
}

pub(crate) fn encode(head: &Header, op: &impl Serialize) -> Vec<u8> {
    let bytes =
        postcard::to_extend(head, Vec::new()).and_then(|head| postcard::to_extend(op, head));
    bytes.expect("encoding an operation into a Vec cannot fail")
}

pub(crate) fn encode_reply(answer: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(answer, Vec::new()).expect("encoding a reply into a Vec cannot fail")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}

pub(crate) fn decode_header(bytes: &[u8]) -> Option<(Header, &[u8])> {
    postcard::take_from_bytes(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_read_as_it_was_written() {
        let head = Header {
            version: VERSION,
            cluster: 7,
            from: NodeId(1),
            to: NodeId(2),
            kind: OpKind::Peek,
            group: GroupId(9),
        };
        let bytes = encode(&head, &(3_u64, "x"));
        let (read, rest) = decode_header(&bytes).unwrap();
        assert_eq!(read, head);
        assert_eq!(decode::<(u64, String)>(rest), Some((3, "x".to_owned())));
        assert!(decode_header(&bytes[..3]).is_none());
    }
}
