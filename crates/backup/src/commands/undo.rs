//! Builds the `restore-into` command that brings back what an operation has removed.

use crate::storage::Location;

/// The start of the coordinator's keys that hold Consul's values.
pub(crate) const CONSUL_PREFIX: &str = "quartet/consul/kv/";
/// The start of a key of the Redis databases 1 to 15, after its conversion to text.
const DATABASE_PREFIX: &str = "\u{FFFD}db";

/// Returns the option that names an archive.
pub(super) fn archive_option(location: &Location) -> String {
    match location {
        Location::Directory(path) => option("from", &path.to_string_lossy()),
        Location::S3 { bucket, prefix } => option("from", &format!("s3://{bucket}/{prefix}")),
    }
}

/// Returns the options that select the removed data, if any can. They overwrite and delete nothing.
pub(super) fn part_options(kind: &str, object: &str) -> Option<String> {
    let selection = match kind {
        "delete-queue" | "purge-queue" => {
            return Some(option("queue", object) + " --if-exists append");
        }
        "delete-topic" => return Some(option("topic", object) + " --if-exists append"),
        // The target can still have archived messages, which `append` would duplicate.
        "lower-queue-retention" => return Some(option("queue", object)),
        "purge-topic" | "lower-topic-retention" | "enable-compaction" => {
            return Some(option("topic", object));
        }
        "flushdb" => key_options(&format!("{DATABASE_PREFIX}{object}/")),
        "flushall" | "delete-prefix" | "delete-keys" | "delete-collection" => key_options(object),
        "delete-consul-prefix" => key_options(&format!("{CONSUL_PREFIX}{object}")),
        _ => None,
    }?;
    Some(selection + " --if-exists skip")
}

/// Returns `None` if the text has lost bytes of the prefix, or no argument can hold them.
fn key_options(stored: &str) -> Option<String> {
    let in_database = stored.strip_prefix(DATABASE_PREFIX).and_then(|rest| rest.split_once('/'));
    let (options, prefix) = match in_database {
        Some((database, prefix)) => (option("database", database) + " ", prefix),
        None => (String::new(), stored),
    };
    let is_exact = !prefix.contains(['\0', char::REPLACEMENT_CHARACTER]);
    is_exact.then(|| format!("{options}{}", option("prefix", prefix)))
}

/// Formats an option for a shell.
pub(super) fn option(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:,@".contains(c);
    let word = if !value.is_empty() && value.chars().all(is_plain) {
        value.to_owned()
    } else if telemetry::escape::line(value) == value {
        format!("'{}'", value.replace('\'', r"'\''"))
    } else {
        format!("$'{}'", value.as_bytes().escape_ascii())
    };
    format!("--{name}{separator}{word}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_select_stored_keys_and_are_quoted() {
        for (kind, object, expected) in [
            ("delete-consul-prefix", "c/", "--prefix quartet/consul/kv/c/"),
            ("flushdb", "3", "--database 3 --prefix ''"),
            ("delete-keys", "\u{FFFD}db12/a b", "--database 12 --prefix 'a b'"),
            ("delete-prefix", "-it's", r"--prefix='-it'\''s'"),
            ("delete-prefix", "a\n\x1b'", r"--prefix $'a\n\x1b\''"),
        ] {
            assert_eq!(part_options(kind, object), Some(format!("{expected} --if-exists skip")));
        }
        assert_eq!(part_options("delete-prefix", "a\u{FFFD}"), None);
        assert_eq!(part_options("delete-user", "alice"), None);
    }
}
