//! The header of etcd responses.

use api::etcd as wire;
use serde::Deserialize;

/// Identifies the member that sent a response, and the revision that the response reflects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "wire::Header")]
pub struct Header {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Revision of the store when the request was handled.
    pub revision: i64,
    pub raft_term: u64,
}

impl From<wire::Header> for Header {
    fn from(header: wire::Header) -> Self {
        Self {
            cluster_id: header.cluster_id.0,
            member_id: header.member_id.0,
            revision: header.revision.0,
            raft_term: header.raft_term.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_parse_exactly_from_strings_or_numbers() {
        for text in [
            r#"{"cluster_id":"18446744073709551615","revision":"9007199254740993"}"#,
            r#"{"cluster_id":18446744073709551615,"revision":9007199254740993,"raft_term":null}"#,
        ] {
            let header: Header = serde_json::from_str(text).unwrap();
            assert_eq!(header.cluster_id, u64::MAX);
            assert_eq!(header.revision, 9_007_199_254_740_993);
            assert_eq!(header.raft_term, 0);
        }
    }
}
