//! The address of an archive, as users write it.
//!
//! Almost any text is a valid directory name, so a mistyped URL would put the backups on the local disk.
//! Such a text is cleaned or rejected, unless an archive exists under exactly that name.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Result, ensure};
use percent_encoding::percent_decode_str;

use super::s3::S3;
use super::{Directory, Storage};
use crate::format::layout;
use crate::input;

const EXPECTED: &str = "use a directory or s3://BUCKET/PREFIX, and name an S3 server other than \
                        Amazon's in AWS_ENDPOINT_URL";
const AMBIGUOUS: &str = "this could be a URL, a remote path or an unexpanded variable; use \
                         s3://BUCKET/PREFIX, or start a directory with / or ./";

/// A directory, or a prefix in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(PathBuf),
    /// The prefix may end with spaces, which [`Self::open`] resolves.
    S3 {
        bucket: String,
        prefix: String,
    },
}

impl Location {
    /// Opens the storage. `ca_file` has further CAs to trust for S3.
    pub(crate) async fn open(&self, ca_file: Option<&Path>) -> Result<Arc<dyn Storage>> {
        Ok(match self {
            Self::Directory(path) => Arc::new(Directory::open(path)?),
            Self::S3 { bucket, prefix } => Arc::new(open_bucket(bucket, prefix, ca_file).await?),
        })
    }

    /// Like [`Self::open`], and creates a missing directory.
    pub(crate) async fn open_or_create(&self, ca_file: Option<&Path>) -> Result<Arc<dyn Storage>> {
        if let Self::Directory(path) = self {
            Directory::create_root(path)?;
        }
        self.open(ca_file).await
    }
}

async fn open_bucket(bucket: &str, prefix: &str, ca_file: Option<&Path>) -> Result<S3> {
    let clean = prefix.trim_end_matches([' ', '/']);
    let has_query = prefix.contains('?');
    if clean != prefix || has_query {
        let literal = S3::open(bucket, prefix, ca_file).await?;
        if literal.read(layout::MARKER).await?.is_some() {
            return Ok(literal);
        }
    }
    ensure!(!has_query, "an S3 location takes no options; set AWS_REGION and AWS_ENDPOINT_URL");
    S3::open(bucket, clean, ca_file).await
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(literal: &str) -> Result<Self, Self::Err> {
        let path = literal.strip_prefix("file://").unwrap_or(literal);
        let is_path = !path.is_empty() && !path.contains("://");
        if is_path && Path::new(path).join(layout::MARKER).exists() {
            return Ok(Self::Directory(path.into()));
        }
        let text = input::clean(literal);
        let Some((scheme, rest)) = text.split_once("://") else {
            return parse_path(text).map(Self::Directory);
        };
        match scheme.to_ascii_lowercase().as_str() {
            "file" => parse_file_url(rest).map(Self::Directory),
            "s3" => parse_s3_url(literal.strip_prefix("s3://").unwrap_or(rest)),
            _ => Err(EXPECTED),
        }
    }
}

fn parse_path(text: &str) -> Result<PathBuf, &'static str> {
    if text.is_empty() {
        return Err(EXPECTED);
    }
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    // A shell expands no tilde in `--to=~/archive`, and systemd expands none at all.
    if first == "~" {
        let home = std::env::var_os("HOME").filter(|home| !home.is_empty()).ok_or(AMBIGUOUS)?;
        return Ok(Path::new(&home).join(rest.trim_start_matches('/')));
    }
    let lower = text.to_ascii_lowercase();
    let starts = ["s3:", "s3;", "s3//", "file:", "arn:", "~", "$"];
    let is_remote = first.ends_with(':')
        || first.ends_with(".amazonaws.com")
        || (first.contains('@') && first.contains(':'));
    if is_remote || starts.iter().any(|start| lower.starts_with(start)) {
        return Err(AMBIGUOUS);
    }
    Ok(text.into())
}

fn parse_file_url(rest: &str) -> Result<PathBuf, &'static str> {
    let path = rest.strip_prefix("localhost").unwrap_or(rest);
    if !path.starts_with('/') {
        return Err("a file URL has three slashes, as in file:///srv/archive");
    }
    let decoded = percent_decode_str(path).decode_utf8().map_err(|_| EXPECTED)?;
    Ok(decoded.into_owned().into())
}

fn parse_s3_url(rest: &str) -> Result<Location, &'static str> {
    let rest = rest.trim_end_matches(char::is_control);
    let (bucket, prefix) = rest.split_once('/').unwrap_or_else(|| (rest.trim_end(), ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if bucket.is_empty() || !bucket.chars().all(is_allowed) || bucket.ends_with(".amazonaws.com") {
        return Err(EXPECTED);
    }
    let parts: Vec<_> = prefix.split('/').filter(|part| !part.is_empty()).collect();
    Ok(Location::S3 { bucket: bucket.to_owned(), prefix: parts.join("/") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_directory_or_bucket_with_prefix() {
        let s3 = |prefix: &str| Location::S3 { bucket: "b".into(), prefix: prefix.into() };
        assert_eq!("s3://b".parse(), Ok(s3("")));
        assert_eq!("s3://b/site/broker/".parse(), Ok(s3("site/broker")));
        assert_eq!("file:///srv/a".parse(), Ok(Location::Directory("/srv/a".into())));
        assert_eq!("archive".parse(), Ok(Location::Directory("archive".into())));
        for invalid in ["", "s3://", "s3://key:secret@b", "gs://b", "https://host/b"] {
            assert!(invalid.parse::<Location>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn typed_location_equals_clean_one() {
        for (typed, clean) in [
            ("S3://b/Site", "s3://b/Site"),
            ("\u{feff} s3://b/site ", "s3://b/site"),
            ("s3://b/site//broker/\r\n", "s3://b/site/broker"),
            ("\"s3://b/site\"", "s3://b/site"),
            ("/srv/a/ \r\n", "/srv/a"),
            ("FILE://localhost/srv/a%20b", "/srv/a b"),
            ("backup-14:05\n", "backup-14:05"),
        ] {
            assert_eq!(typed.parse(), Ok(clean.parse::<Location>().unwrap()), "{typed}");
        }
        assert_ne!("~/a".parse(), Ok(Location::Directory("~/a".into())));
    }

    #[test]
    fn mistyped_url_is_no_directory() {
        for text in ["s3:/b/a", "S3:b", "s3//b", "nas:/a", "me@nas:a", "$(ARCHIVES)/a", "~me/a"] {
            assert_eq!(text.parse::<Location>(), Err(AMBIGUOUS), "{text}");
            assert!(format!("./{text}").parse::<Location>().is_ok(), "{text}");
        }
    }

    #[test]
    fn existing_archive_keeps_its_literal_name() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("archive\r");
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join(layout::MARKER), "").unwrap();
        let parsed = path.to_str().unwrap().parse::<Location>();
        assert_eq!(parsed, Ok(Location::Directory(path)));
    }
}
