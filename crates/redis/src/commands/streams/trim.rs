//! The trimming options of `XADD` and `XTRIM`.

use super::parse_id;
use crate::arguments::Arguments;
use crate::collections::stream::{Stream, StreamId};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;

/// The number of entries that approximate trimming removes at most, unless `LIMIT` is given.
const DEFAULT_LIMIT: usize = 10_000;

/// The entries that trimming keeps.
#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(StreamId),
}

/// The options `<MAXLEN | MINID> [= | ~] threshold [LIMIT count]`.
#[derive(Default)]
pub(super) struct TrimOptions {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// 0 means that there is no limit.
    limit: Option<usize>,
}

impl TrimOptions {
    /// Reads the next option if it is a trimming option with a value. Returns whether it is.
    pub(super) fn parse_next(&mut self, arguments: &mut Arguments<'_>) -> Result<bool> {
        let Some(option) = arguments.peek_option().filter(|_| arguments.len() >= 2) else {
            return Ok(false);
        };
        match option.as_str() {
            "maxlen" => {
                let max_len = non_negative("MAXLEN", self.parse_operator(arguments)?)?;
                self.threshold = Some(Threshold::MaxLen(max_len));
            }
            "minid" => {
                let min_id = parse_id(self.parse_operator(arguments)?)?;
                self.threshold = Some(Threshold::MinId(min_id));
            }
            "limit" => {
                let [_, limit] = arguments.take()?;
                self.limit = Some(non_negative("LIMIT", limit)?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Reads the name of a strategy and its operator, and returns the threshold that follows.
    fn parse_operator<'a>(&mut self, arguments: &mut Arguments<'a>) -> Result<&'a [u8]> {
        if self.threshold.is_some() {
            return Err(syntax_error(
                "MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let [_, value] = arguments.take()?;
        if matches!(&value[..], b"~" | b"=")
            && let Some(threshold) = arguments.next_argument()
        {
            self.is_approximate = value == "~";
            return Ok(threshold);
        }
        Ok(value)
    }

    /// Checks the combination of the options of `command`.
    pub(super) fn validate(&self, command: &str) -> Result<()> {
        if self.threshold.is_none() && self.limit.is_some_and(|limit| limit > 0) {
            return Err(syntax_error(
                "LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if self.threshold.is_none() && command == "xtrim" {
            return Err(syntax_error("XTRIM must be called with a trimming strategy"));
        }
        if self.limit.is_some() && !self.is_approximate {
            return Err(syntax_error("LIMIT cannot be used without the special ~ option"));
        }
        Ok(())
    }

    /// Trims `stream`, and returns the number of removed entries.
    pub(super) fn apply(&self, keyspace: &mut Keyspace<'_>, stream: &mut Stream) -> Result<usize> {
        let mut count = match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(max_len)) => stream.entries.len().saturating_sub(max_len),
            Some(Threshold::MinId(min_id)) => stream.entries.rank(keyspace, min_id)?,
        };
        if count > 0 && self.is_approximate {
            let limit = self.limit.unwrap_or(DEFAULT_LIMIT);
            if limit > 0 {
                count = count.min(limit);
            }
            count = stream.entries.round_to_blocks(keyspace, count)?;
        }
        if count > 0 {
            stream.trim(keyspace, count)?;
        }
        Ok(count)
    }
}

fn non_negative(option: &str, text: &[u8]) -> Result<usize> {
    usize::try_from(integer(text)?)
        .map_err(|_| Error::generic(format_args!("The {option} argument must be >= 0.")))
}

fn syntax_error(reason: &str) -> Error {
    Error::generic(format_args!("syntax error, {reason}"))
}
