//! The header block of a live message, in the format of NATS.
//!
//! The first line is `NATS/1.0`, with an optional status. One `Name: value` line per header follows,
//! and then an empty line. The broker forwards a block unchanged, so readers must accept any bytes.

use telemetry::trace::TraceContext;

pub const TRACEPARENT: &str = "traceparent";

const VERSION: &[u8] = b"NATS/1.0";
const LINE_END: &[u8] = b"\r\n";

/// A header that a block cannot represent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHeader {
    #[error("a header name must consist of printable ASCII characters without `:` or spaces")]
    Name,
    #[error("a header value must not contain a line break")]
    Value,
}

/// Returns the lines of the headers, without their line ends.
fn lines(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = block.split(|byte| *byte == b'\n').skip(1);
    lines.map(<[u8]>::trim_ascii).filter(|line| !line.is_empty())
}

/// Returns the names and values in their order. It skips a line that has no colon or is not UTF-8.
pub fn parse(block: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    lines(block).filter_map(|line| {
        let (name, value) = str::from_utf8(line).ok()?.split_once(':')?;
        Some((name.trim_ascii(), value.trim_ascii()))
    })
}

/// Returns the first value of a header. It ignores the case of the name, which some clients change.
pub fn get<'a>(block: &'a [u8], name: &str) -> Option<&'a str> {
    lines(block).find_map(|line| {
        let (start, rest) = line.split_at_checked(name.len())?;
        let value = rest.strip_prefix(b":")?;
        if !start.eq_ignore_ascii_case(name.as_bytes()) {
            return None;
        }
        str::from_utf8(value.trim_ascii()).ok()
    })
}

/// Returns the context in a valid `traceparent` header.
pub fn trace_context(block: &[u8]) -> Option<TraceContext> {
    TraceContext::parse(get(block, TRACEPARENT)?.as_bytes()).ok()
}

/// Returns the block that tells a requester that no subscription matches `subject`.
pub(super) fn no_responders(subject: &[u8]) -> Vec<u8> {
    [VERSION, b" 503\r\nNats-Subject: ", subject, LINE_END, LINE_END].concat()
}

/// Writes a header block.
#[derive(Clone, Debug, Default)]
pub struct Builder {
    /// The block without its final empty line.
    block: Vec<u8>,
}

impl Builder {
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts with the status and the headers of `block`.
    pub fn from_block(block: &[u8]) -> Self {
        let block = block.trim_ascii_end();
        if block.is_empty() { Self::new() } else { Self { block: [block, LINE_END].concat() } }
    }

    /// Appends a header, also if the block already has one with this name.
    pub fn push(&mut self, name: &str, value: &str) -> Result<(), InvalidHeader> {
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':') {
            return Err(InvalidHeader::Name);
        }
        if value.contains(['\r', '\n']) {
            return Err(InvalidHeader::Value);
        }
        if self.block.is_empty() {
            self.block = [VERSION, LINE_END].concat();
        }
        for part in [name.as_bytes(), b": ", value.as_bytes(), LINE_END] {
            self.block.extend_from_slice(part);
        }
        Ok(())
    }

    /// Returns the block, which is empty if nothing was added.
    pub fn finish(mut self) -> Vec<u8> {
        if !self.block.is_empty() {
            self.block.extend_from_slice(LINE_END);
        }
        self.block
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builder_appends_to_block_and_keeps_its_status() {
        assert!(Builder::from_block(b"").finish().is_empty());
        let mut builder = Builder::from_block(b"NATS/1.0 404 Gone\r\nA: 1\r\n\r\n");
        builder.push("A", "zwei: ü").unwrap();
        let block = builder.finish();
        assert_eq!(block, "NATS/1.0 404 Gone\r\nA: 1\r\nA: zwei: ü\r\n\r\n".as_bytes());
        assert_eq!(parse(&block).collect::<Vec<_>>(), [("A", "1"), ("A", "zwei: ü")]);
    }

    #[test]
    fn builder_rejects_header_that_would_add_lines() {
        let mut builder = Builder::new();
        assert_eq!(builder.push("A", "1\r\nB: 2"), Err(InvalidHeader::Value));
        for name in ["", "A:B", "A B", "A\r\nB"] {
            assert_eq!(builder.push(name, "1"), Err(InvalidHeader::Name));
        }
        assert!(builder.finish().is_empty());
    }

    #[test]
    fn readers_skip_malformed_lines() {
        let block = b"NATS/1.0\r\nno colon\r\nBad: \xff\r\nKeys: 0\r\nKEY:1\r\nkey: 2\r\n\r\n";
        assert_eq!(parse(block).collect::<Vec<_>>(), [("Keys", "0"), ("KEY", "1"), ("key", "2")]);
        assert_eq!(get(block, "key"), Some("1"));
        assert_eq!(get(block, "Bad"), None);
    }
}
