//! The progress of bulk copies between nodes, which the coordinator, the broker and the replica
//! report in their status responses.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The progress of one copy, or the sum of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CopyProgress {
    /// Bytes that have arrived.
    pub bytes_copied: u64,
    /// Estimate of the bytes that have yet to arrive; null if unknown.
    pub bytes_left: Option<u64>,
    /// Rate of the copy, averaged over about 10 s.
    pub bytes_per_second: u64,
    /// Estimate of the remaining time at this rate; null if unknown or if the copy is stalled.
    pub seconds_left: Option<u64>,
    /// True if a copy has made no progress for 30 s.
    pub stalled: bool,
}

impl CopyProgress {
    /// Creates the progress of a copy that is not stalled, and estimates its remaining time.
    #[must_use]
    pub fn new(bytes_copied: u64, bytes_left: Option<u64>, bytes_per_second: u64) -> Self {
        let seconds_left = match bytes_left {
            Some(bytes) if bytes_per_second > 0 => Some(bytes.div_ceil(bytes_per_second)),
            _ => None,
        };
        Self { bytes_copied, bytes_left, bytes_per_second, seconds_left, stalled: false }
    }

    /// Marks the copy as stalled if `stalled` is true. A stalled copy has no remaining time.
    #[must_use]
    pub const fn with_stalled(self, stalled: bool) -> Self {
        if stalled { Self { seconds_left: None, stalled, ..self } } else { self }
    }

    /// Adds up copies that share one bandwidth limit. A copy of unknown size adds no bytes left.
    #[must_use]
    pub fn total(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut sum = Self::default();
        for part in parts {
            sum.bytes_copied = sum.bytes_copied.saturating_add(part.bytes_copied);
            sum.bytes_per_second = sum.bytes_per_second.saturating_add(part.bytes_per_second);
            sum.stalled |= part.stalled;
            if let Some(bytes) = part.bytes_left {
                sum.bytes_left = Some(sum.bytes_left.unwrap_or_default().saturating_add(bytes));
            }
        }
        Self::new(sum.bytes_copied, sum.bytes_left, sum.bytes_per_second).with_stalled(sum.stalled)
    }
}

/// Formats the progress for an operator, as in `1.5 GiB left, 32.0 MiB/s, about 48 s`.
impl fmt::Display for CopyProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes_left {
            Some(bytes) => write!(f, "{} left", binary_size(bytes))?,
            None => write!(f, "{} copied", binary_size(self.bytes_copied))?,
        }
        if self.stalled {
            return f.write_str(", stalled");
        }
        if self.bytes_per_second > 0 {
            write!(f, ", {}/s", binary_size(self.bytes_per_second))?;
        }
        match self.seconds_left {
            None => Ok(()),
            Some(seconds @ ..120) => write!(f, ", about {seconds} s"),
            Some(seconds @ ..7_200) => write!(f, ", about {} min", seconds.div_ceil(60)),
            Some(seconds) => write!(f, ", about {:.1} h", seconds as f64 / 3_600.0),
        }
    }
}

fn binary_size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    let exponent = (bytes.max(1).ilog2() as usize / 10).min(UNITS.len());
    if exponent == 0 {
        return format!("{bytes} B");
    }
    let unit_bytes = 1_u64 << (10 * exponent);
    format!("{:.1} {}", bytes as f64 / unit_bytes as f64, UNITS[exponent - 1])
}

/// A copy that one node is receiving.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CopyStatus {
    /// Name of the node that receives the data.
    pub node: String,
    /// The mechanism: `snapshot`, `backfill` (the messages that a snapshot refers to), `log` (the
    /// leader's log), `resync` or `slot_move`. More kinds may be added.
    pub kind: String,
    /// The data that is copied, such as "queue `jobs`".
    pub subject: String,
    /// Name of the node or replication group that sends the data, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The bytes and the remaining time.
    #[serde(flatten)]
    pub progress: CopyProgress,
    /// True while the copy waits for other copies to finish.
    #[serde(default)]
    pub queued: bool,
    /// The last error, unless the copy has made progress since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl CopyStatus {
    /// Creates the status of a running copy without a known source.
    #[must_use]
    pub fn new(node: String, kind: &str, subject: String, progress: CopyProgress) -> Self {
        Self { node, kind: kind.to_owned(), subject, progress, ..Self::default() }
    }
}

/// Formats the copy for an operator, without the name of the receiving node.
impl fmt::Display for CopyStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.kind.replace('_', " "), self.subject)?;
        if let Some(source) = &self.source {
            write!(f, " from {source}")?;
        }
        write!(f, ": {}", self.progress)?;
        if self.queued {
            f.write_str(", queued")?;
        }
        match &self.error {
            Some(error) => write!(f, " ({error})"),
            None => Ok(()),
        }
    }
}

/// The running copies in a status response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CopyList {
    /// The running copies; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<CopyStatus>,
}

impl From<Vec<CopyStatus>> for CopyList {
    fn from(copies: Vec<CopyStatus>) -> Self {
        Self { copies }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn total_includes_queued_copies_in_remaining_time() {
        let running = CopyProgress::new(MIB, Some(512 * MIB), 32 * MIB);
        let queued = CopyProgress::new(0, Some(1_024 * MIB), 0);
        assert_eq!(queued.seconds_left, None);
        let total = CopyProgress::total([running, queued]);
        assert_eq!(total.to_string(), "1.5 GiB left, 32.0 MiB/s, about 48 s");
        let total = CopyProgress::total([running.with_stalled(true), queued]);
        assert_eq!(total.seconds_left, None);
        assert_eq!(total.to_string(), "1.5 GiB left, stalled");
    }

    #[test]
    fn copy_of_unknown_size_shows_bytes_copied() {
        assert_eq!(CopyProgress::new(1_023, None, 0).to_string(), "1023 B copied");
    }
}
