//! The point at which a restore stops, and the options of `restore` that select it.

use std::fmt;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Formats a Unix time in milliseconds as RFC 3339, or as a number if it is beyond the year 9999.
#[must_use]
pub fn format_time(time_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(time_ms) * 1_000_000).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| time_ms.to_string())
}

/// The options that the `restore` commands of all services share. They replace the option `from`.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct ReplayOptions {
    /// Read a base backup and the changes after it from standard input, as `quartet backup restore`
    /// sends them
    #[arg(long, conflicts_with = "from")]
    pub archive_stream: bool,
    /// With --archive-stream, omit the writes after this Unix time in milliseconds
    #[arg(long, value_name = "N", conflicts_with_all = ["from", "until_position"])]
    pub until_ms: Option<u64>,
    /// With --archive-stream, omit the writes after this position
    #[arg(long, value_name = "POSITION", conflicts_with = "from")]
    pub until_position: Option<String>,
    /// With --archive-stream, fill this [extract](crate::extract). The data directory is then only
    /// scratch space
    #[arg(long, value_name = "FILE", conflicts_with = "from", hide = true)]
    pub extract: Option<std::path::PathBuf>,
}

impl ReplayOptions {
    /// Returns the target that the options select.
    #[must_use]
    pub fn target(&self) -> Target {
        match (self.until_ms, &self.until_position) {
            (Some(time_ms), _) => Target::Time(time_ms),
            (None, Some(position)) => Target::Position(position.clone()),
            (None, None) => Target::Latest,
        }
    }
}

/// The last write that a restore includes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// The end of the input.
    Latest,
    /// A Unix time in milliseconds.
    Time(u64),
    /// A position, which only the service can parse and compare.
    Position(String),
}

impl Target {
    /// Returns true if the restore omits a write with this time.
    #[must_use]
    pub const fn excludes_time(&self, time_ms: u64) -> bool {
        matches!(self, Self::Time(until_ms) if time_ms > *until_ms)
    }

    /// Returns the position, if the target is one.
    #[must_use]
    pub fn position(&self) -> Option<&str> {
        match self {
            Self::Position(position) => Some(position),
            Self::Latest | Self::Time(_) => None,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("the end of the archive"),
            Self::Time(time_ms) => f.write_str(&format_time(*time_ms)),
            Self::Position(position) => write!(f, "position {}", position.escape_debug()),
        }
    }
}
