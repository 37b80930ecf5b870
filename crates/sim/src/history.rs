//! Jepsen-style operation histories: the input of the checkers.
//!
//! A history is recorded while a simulated or real system runs, and checked afterwards. It is
//! stored as one JSON object per line, so that even an aborted run leaves evidence:
//!
//! ```text
//! {"process":3,"call":1200,"return":1950,"op":{"put":{"key":"a","value":"1"}},"outcome":{"done":"written"},"at":17}
//! {"process":4,"call":1300,"return":null,"op":{"get":{"key":"a"}},"outcome":"unknown"}
//! ```
//!
//! **Invariant:** an operation is done, definitely failed, or unknown. One without a response is
//! unknown: it may take effect at any later time, or never.

use std::io::{self, BufRead, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The outcome of an operation, as seen by its client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome<R> {
    /// The operation took effect between call and return, with this result.
    Done(R),
    /// The operation did not take effect and never will.
    Failed,
    /// The operation may have taken effect, may do so later, or never.
    Unknown,
}

/// One operation of one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation<O, R> {
    /// The client. It has at most one open operation, not counting unknown ones.
    pub process: u64,
    /// The invocation time, in any unit, on a clock that all processes share.
    pub call: u64,
    /// The completion time on the same clock, or `None` if the operation never returned.
    #[serde(rename = "return")]
    pub returned: Option<u64>,
    /// The request.
    pub op: O,
    pub outcome: Outcome<R>,
    /// The revision that the operation created or read, if the system reported one. An operation
    /// with a revision took effect, even if its result is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
}

impl<O, R> Operation<O, R> {
    /// Returns the result, if the operation is known to have taken effect.
    #[must_use]
    pub fn result(&self) -> Option<&R> {
        match &self.outcome {
            Outcome::Done(result) => Some(result),
            Outcome::Failed | Outcome::Unknown => None,
        }
    }
}

/// Handle of an operation started with [`History::call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call(usize);

/// The operations of one run, in the order of their calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History<O, R> {
    operations: Vec<Operation<O, R>>,
}

impl<O, R> Default for History<O, R> {
    fn default() -> Self {
        Self { operations: Vec::new() }
    }
}

impl<O, R> FromIterator<Operation<O, R>> for History<O, R> {
    fn from_iter<I: IntoIterator<Item = Operation<O, R>>>(operations: I) -> Self {
        Self { operations: operations.into_iter().collect() }
    }
}

impl<O, R> History<O, R> {
    /// Records an invocation. Its outcome is unknown until [`Self::end`] is called.
    pub fn call(&mut self, process: u64, now: u64, op: O) -> Call {
        let outcome = Outcome::Unknown;
        let operation = Operation { process, call: now, returned: None, op, outcome, at: None };
        self.operations.push(operation);
        Call(self.operations.len() - 1)
    }

    /// Records the completion of an operation.
    ///
    /// # Panics
    ///
    /// If it has already completed, or `now` precedes its invocation.
    pub fn end(&mut self, call: Call, now: u64, outcome: Outcome<R>) {
        let operation = &mut self.operations[call.0];
        assert!(operation.returned.is_none(), "an operation ends once");
        assert!(operation.call <= now, "an operation returns after its call");
        operation.returned = Some(now);
        operation.outcome = outcome;
    }

    /// Records the revision that an operation created or read.
    pub fn set_revision(&mut self, call: Call, at: u64) {
        self.operations[call.0].at = Some(at);
    }

    /// Returns all operations recorded so far.
    #[must_use]
    pub fn operations(&self) -> &[Operation<O, R>] {
        &self.operations
    }

    /// Writes one line per operation.
    ///
    /// # Errors
    ///
    /// Any I/O error of `to`.
    pub fn write(&self, mut to: impl Write) -> io::Result<()>
    where
        O: Serialize,
        R: Serialize,
    {
        for operation in &self.operations {
            serde_json::to_writer(&mut to, operation)?;
            to.write_all(b"\n")?;
        }
        to.flush()
    }

    /// Reads the output of one or more calls of [`History::write`].
    ///
    /// # Errors
    ///
    /// Any I/O error of `from`, or an error that names the first malformed line.
    pub fn read(from: impl BufRead) -> io::Result<Self>
    where
        O: DeserializeOwned,
        R: DeserializeOwned,
    {
        let mut operations = Vec::new();
        for (number, line) in from.lines().enumerate() {
            let line = line?;
            if line.trim().is_empty() {
                continue;
            }
            operations.push(serde_json::from_str(&line).map_err(|error| {
                let text = format!("line {} is not a valid operation: {error}", number + 1);
                io::Error::new(io::ErrorKind::InvalidData, text)
            })?);
        }
        Ok(Self { operations })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Text = History<String, u32>;

    #[test]
    fn history_round_trips_through_json_lines() {
        let mut history = Text::default();
        let first = history.call(1, 10, "a".into());
        let second = history.call(2, 11, "b".into());
        history.call(3, 12, "c".into());
        history.set_revision(first, 4);
        history.end(second, 15, Outcome::Done(7));
        history.end(first, 16, Outcome::Failed);

        let mut lines = Vec::new();
        history.write(&mut lines).unwrap();
        assert_eq!(Text::read(lines.as_slice()).unwrap(), history);
    }

    #[test]
    fn line_format_is_stable() {
        let mut history = Text::default();
        let call = history.call(1, 10, "a".into());
        history.end(call, 16, Outcome::Done(7));
        history.call(2, 20, "b".into());
        let mut lines = Vec::new();
        history.write(&mut lines).unwrap();
        let expected = concat!(
            r#"{"process":1,"call":10,"return":16,"op":"a","outcome":{"done":7}}"#,
            "\n",
            r#"{"process":2,"call":20,"return":null,"op":"b","outcome":"unknown"}"#,
            "\n",
        );
        assert_eq!(String::from_utf8(lines).unwrap(), expected);
    }

    #[test]
    fn malformed_line_error_has_line_number() {
        let error = Text::read(b"\n{}\n".as_slice()).unwrap_err();
        assert!(error.to_string().starts_with("line 2 is not a valid operation"), "{error}");
    }
}
