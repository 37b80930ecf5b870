//! Log entries whose author is the user of a client certificate.
//!
//! [`Caller`] cannot express such an author. Since command version 5, the entry has the caller
//! [`Caller::Anonymous`], and the user name in UTF-8 fills the rest of it after the command.

use bytes::Bytes;

use super::auth::{Author, Caller};
use super::command::{Command, DecodeError, Stamp};

/// The first command version that may end with a user name.
pub(super) const VERSION: u8 = 5;

impl Command {
    /// Like [`encode`](Self::encode), for any author.
    pub(crate) fn encode_with_author(&self, stamp: Stamp, author: Author<'_>) -> Bytes {
        match author {
            Author::Anonymous => self.encode(stamp, Caller::Anonymous),
            Author::Token(token) => self.encode(stamp, Caller::Token(token)),
            Author::Node => self.encode(stamp, Caller::Node),
            Author::Certificate(name) => {
                let mut buffer = Vec::from(self.encode(stamp, Caller::Anonymous));
                buffer[0] = buffer[0].max(VERSION);
                buffer.extend_from_slice(name.as_bytes());
                buffer.into()
            }
        }
    }

    /// Like [`decode`](Self::decode), which reports the user of a certificate as anonymous.
    pub(crate) fn decode_with_author(
        bytes: &[u8],
    ) -> Result<(Stamp, Author<'_>, Self), DecodeError> {
        let Some((&VERSION, body)) = bytes.split_first() else {
            let (stamp, caller, command) = Self::decode(bytes)?;
            return Ok((stamp, caller.into(), command));
        };
        let ((stamp, caller, command), name): ((_, Caller, _), _) =
            postcard::take_from_bytes(body).map_err(DecodeError::Malformed)?;
        let author = match str::from_utf8(name) {
            Ok("") => caller.into(),
            Ok(name) => Author::Certificate(name),
            Err(_) => return Err(DecodeError::Malformed(postcard::Error::DeserializeBadUtf8)),
        };
        Ok((stamp, author, command))
    }
}

#[cfg(test)]
mod tests {
    use super::super::ids::LeaseId;
    use super::*;

    const STAMP: Stamp = Stamp { now_ms: 5, quota_bytes: 6 };

    /// Existing logs contain these bytes.
    #[test]
    fn certificate_user_has_stable_encoding_and_survives_restamp() {
        let command = Command::Revoke { id: LeaseId(1) };
        let author = Author::Certificate("app");
        let encoded = command.encode_with_author(STAMP, author);
        assert_eq!(&encoded[..], b"\x05\x05\x06\x00\x03\x02app");
        assert_eq!(Command::needed(&encoded), 5);
        let restamped = Command::restamp(encoded, 300);
        let stamp = Stamp { now_ms: 300, ..STAMP };
        assert_eq!(Command::decode_with_author(&restamped).unwrap(), (stamp, author, command));
    }

    #[test]
    fn other_authors_need_no_new_version() {
        let token = crate::authn::digest("token");
        for (author, caller) in [
            (Author::Anonymous, Caller::Anonymous),
            (Author::Token(token), Caller::Token(token)),
            (Author::Node, Caller::Node),
        ] {
            let encoded = Command::Tick.encode_with_author(STAMP, author);
            assert_eq!(encoded, Command::Tick.encode(STAMP, caller));
            assert_eq!(Command::needed(&encoded), 0);
            assert_eq!(
                Command::decode_with_author(&encoded).unwrap(),
                (STAMP, author, Command::Tick)
            );
        }
    }
}
