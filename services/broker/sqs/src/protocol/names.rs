//! Queue names, URLs and ARNs, and message ids.

use broker_core::catalog::FIFO_SUFFIX;
use broker_core::encoding::name::{escape, unescape};
use messaging::ids::{MessageId, Name};

use super::error::{Code, Fault};

/// Maximum length of a queue name.
const MAX_NAME: usize = 80;

/// The parts of the queue URLs and ARNs that one client sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueNaming {
    /// The base URL, such as `http://localhost:7070`, without a trailing slash.
    pub(crate) base: String,
    /// The 12-digit account id.
    pub(crate) account: String,
    /// The region of the client's signature, or the configured default.
    pub(crate) region: String,
}

impl QueueNaming {
    pub(crate) fn url(&self, queue: &Name) -> String {
        format!("{}/{}/{}", self.base, self.account, escape(queue))
    }

    pub(crate) fn arn(&self, queue: &Name) -> String {
        format!("arn:aws:sqs:{}:{}:{}", self.region, self.account, escape(queue))
    }

    /// Parses an ARN of this account. The region is ignored, because a broker has none.
    pub(crate) fn queue_of_arn(&self, arn: &str) -> Option<Name> {
        let mut parts = arn.strip_prefix("arn:aws:sqs:")?.split(':');
        let _region = parts.next()?;
        let account = parts.next()?;
        let name = parts.next()?;
        if parts.next().is_some() || account != self.account {
            return None;
        }
        unescape(name)
    }

    /// Parses a queue URL or a bare name. The host is ignored.
    pub(crate) fn queue_of_url(&self, url: &str) -> Result<Name, Fault> {
        let path = match url.split_once("://") {
            Some((_, rest)) => rest.split_once('/').map_or("", |(_, path)| path),
            None => url.strip_prefix('/').unwrap_or(url),
        };
        let name = match path.trim_end_matches('/').rsplit_once('/') {
            Some((before, name)) => {
                let account = before.rsplit('/').next().unwrap_or_default();
                if account != self.account {
                    return Err(no_such_queue());
                }
                name
            }
            None => path,
        };
        unescape(name).ok_or_else(|| {
            let url: String = url.chars().take(200).collect();
            Fault::new(
                Code::InvalidAddress,
                format!("The address {url} is not valid for this endpoint."),
            )
        })
    }
}

pub(crate) fn no_such_queue() -> Fault {
    Fault::new(Code::QueueDoesNotExist, "The specified queue does not exist.")
}

/// Validates the name of a new queue.
pub(crate) fn new_name(name: &str, is_fifo: bool) -> Result<Name, Fault> {
    let stem = name.strip_suffix(FIFO_SUFFIX);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let rest = stem.unwrap_or(name);
    if rest.is_empty() || name.len() > MAX_NAME || !rest.bytes().all(is_allowed) {
        let reason = "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 \
                      in length";
        return Err(Fault::value("QueueName", name, reason));
    }
    if stem.is_some() != is_fifo {
        let reason = "The name of a FIFO queue can only include alphanumeric characters, hyphens, \
            or underscores, must end with .fifo suffix and be 1 to 80 in length. Set the attribute \
            FifoQueue to true if and only if the name ends with .fifo.";
        return Err(Fault::value("QueueName", name, reason));
    }
    name.parse().map_err(|error| Fault::value("QueueName", name, &format!("{error}")))
}

/// Formats a message id as a UUID, from the queue's group and the message's id in it.
pub(crate) fn message_id(group: u64, message: MessageId) -> String {
    let high = group;
    let low = message.0;
    format!(
        "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
        high >> 32,
        (high >> 16) & 0xffff,
        high & 0xffff,
        low >> 48,
        low & 0xffff_ffff_ffff
    )
}

/// Formats the `SequenceNumber` of a message, which orders it in its queue and message group.
pub(crate) fn sequence_number(message: MessageId) -> String {
    format!("{:020}", message.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn naming() -> QueueNaming {
        QueueNaming {
            base: "http://localhost:7070".to_owned(),
            account: "000000000000".to_owned(),
            region: "eu-west-1".to_owned(),
        }
    }

    #[test]
    fn queue_is_found_by_url_arn_or_name() {
        let queue: Name = "Orders.fifo".parse().unwrap();
        assert_eq!(naming().url(&queue), "http://localhost:7070/000000000000/Orders.fifo");
        assert_eq!(naming().arn(&queue), "arn:aws:sqs:eu-west-1:000000000000:Orders.fifo");
        for url in [
            "http://localhost:7070/000000000000/Orders.fifo",
            "https://other.example/000000000000/Orders.fifo/",
            "http://proxy.example/below/000000000000/Orders.fifo",
            "/000000000000/Orders.fifo",
            "Orders.fifo",
        ] {
            assert_eq!(naming().queue_of_url(url).as_ref(), Ok(&queue), "{url}");
        }
        let elsewhere = "arn:aws:sqs:us-east-1:000000000000:Orders.fifo";
        assert_eq!(naming().queue_of_arn(elsewhere), Some(queue));
    }

    #[test]
    fn extended_name_round_trips_through_url_and_arn() {
        let queue = Name::extended("w1@host/a:b").unwrap();
        let url = naming().url(&queue);
        assert_eq!(url, "http://localhost:7070/000000000000/w1%40host%2Fa%3Ab");
        assert_eq!(naming().queue_of_url(&url).as_ref(), Ok(&queue));
        assert_eq!(naming().queue_of_arn(&naming().arn(&queue)), Some(queue));
    }

    #[test]
    fn foreign_or_malformed_address_is_rejected() {
        let code = |url: &str| naming().queue_of_url(url).unwrap_err().code;
        assert_eq!(code("http://localhost/111111111111/q"), Code::QueueDoesNotExist);
        assert_eq!(code("http://localhost"), Code::InvalidAddress);
        assert_eq!(code("a b"), Code::InvalidAddress);
        for arn in [
            "",
            "q",
            "arn:aws:sns:r:000000000000:q",
            "arn:aws:sqs:r:111111111111:q",
            "arn:aws:sqs:r:000000000000:q:more",
        ] {
            assert_eq!(naming().queue_of_arn(arn), None, "{arn}");
        }
    }

    #[test]
    fn new_queue_name_follows_sqs_rules() {
        for (name, is_fifo) in [("a-b_C9", false), ("a.fifo", true), (&"a".repeat(80), false)] {
            assert!(new_name(name, is_fifo).is_ok(), "{name}");
        }
        for (name, is_fifo) in [
            ("", false),
            ("a.b", false),
            ("a.fifo", false),
            ("a", true),
            (".fifo", true),
            ("ä", false),
            (&"a".repeat(81), false),
        ] {
            let fault = new_name(name, is_fifo).unwrap_err();
            assert_eq!(fault.code, Code::InvalidParameterValue, "{name}");
        }
    }

    #[test]
    fn message_id_encodes_queue_and_message() {
        assert_eq!(message_id(7, MessageId(9)), "00000000-0000-0007-0000-000000000009");
        assert_eq!(
            message_id(u64::MAX, MessageId(u64::MAX)),
            "ffffffff-ffff-ffff-ffff-ffffffffffff"
        );
        assert_eq!(sequence_number(MessageId(u64::MAX)), "18446744073709551615");
        assert!(sequence_number(MessageId(9)) < sequence_number(MessageId(10)));
    }
}
