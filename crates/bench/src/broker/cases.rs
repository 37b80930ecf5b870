//! Parameters of the throughput scenarios, shared by the built-in generator and the third-party
//! tools.

use std::str::FromStr;

/// Number of producers in the cycle scenario, and also of consumers.
pub(super) const WORKERS: u16 = 16;

/// Limits of `--sizes`, within which every system accepts a request with its default settings.
const MAX_BATCH: u16 = 1_000;
const MAX_MESSAGE_BYTES: usize = 64 << 10;
const MAX_REQUEST_BYTES: usize = 512 << 10;

/// The size of one publish request, written as `100x1024`, or as `256` for a single message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestSize {
    pub(super) batch: u16,
    pub(super) size: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PublishCase {
    pub(super) nodes: u16,
    /// Messages per request.
    pub(super) batch: u16,
    /// Message size in bytes.
    pub(super) size: usize,
    pub(super) connections: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CycleCase {
    /// Maximum number of messages per receive.
    pub(super) batch: u16,
    pub(super) size: usize,
}

impl FromStr for RequestSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (batch, size) = text.split_once(['x', 'X']).unwrap_or(("1", text));
        match (batch.trim().parse(), size.trim().parse()) {
            (Ok(batch @ 1..=MAX_BATCH), Ok(size @ 1..=MAX_MESSAGE_BYTES))
                if usize::from(batch) * size <= MAX_REQUEST_BYTES =>
            {
                Ok(Self { batch, size })
            }
            _ => Err(format!(
                "expected MESSAGESxBYTES, such as 100x1024, with 1 to {MAX_BATCH} messages of 1 to \
                 {MAX_MESSAGE_BYTES} bytes and at most {MAX_REQUEST_BYTES} bytes in total"
            )),
        }
    }
}

impl PublishCase {
    pub(super) fn name(self) -> String {
        let Self { size, connections, .. } = self;
        match self.batch {
            1 => format!("publish {size} B, {connections} connections"),
            batch => format!("publish {size} B, {connections} connections, batches of {batch}"),
        }
    }
}

impl CycleCase {
    pub(super) fn name(self) -> String {
        let batch = if self.batch == 1 { "one".to_owned() } else { self.batch.to_string() };
        format!("send, receive, ack, {WORKERS} + {WORKERS}, {batch} at a time")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_size_has_optional_batch_and_rejects_values_out_of_range() {
        assert_eq!("100x1024".parse(), Ok(RequestSize { batch: 100, size: 1_024 }));
        assert_eq!("256".parse(), Ok(RequestSize { batch: 1, size: 256 }));
        assert_eq!(" 2X8".parse(), Ok(RequestSize { batch: 2, size: 8 }));
        for text in ["", "x", "0x1", "1x0", "1001x1", "65537", "1000x1024", "1x2x3", "1KiB"] {
            assert!(text.parse::<RequestSize>().is_err(), "{text}");
        }
    }
}
