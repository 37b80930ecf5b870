//! `quartet replica batch`: atomic, optionally conditional multi-key writes.

use anyhow::bail;
use api::replica::{BatchRequest, Compare, Condition, Operation, Position};
use client::http::encode_key;
use serde_json::Value;

use super::super::kv::write_replica;
use super::super::{Session, json_argument, pair};

#[derive(Debug, clap::Args)]
pub(crate) struct BatchArgs {
    /// Body of POST /v1/batch as JSON, or - to read it from stdin. Keys in it are percent-encoded.
    #[arg(conflicts_with_all = ["puts", "deletes", "versions", "present", "absent"])]
    batch: Option<String>,
    /// Set a key, which ends at the first `=` (repeatable).
    #[arg(long = "put", value_name = "KEY=VALUE", value_parser = pair)]
    puts: Vec<(String, String)>,
    /// Delete a key (repeatable). Deletes are applied before puts.
    #[arg(long = "delete", value_name = "KEY")]
    deletes: Vec<String>,
    /// Require that the key has this version (repeatable).
    #[arg(long = "version-of", value_name = "KEY=ETAG", value_parser = version_of)]
    versions: Vec<(String, Position)>,
    /// Require that the key exists (repeatable).
    #[arg(long, value_name = "KEY")]
    present: Vec<String>,
    /// Require that the key does not exist (repeatable).
    #[arg(long, value_name = "KEY")]
    absent: Vec<String>,
    /// Acknowledgement level: async, semi, quorum (default) or all.
    #[arg(long, value_name = "LEVEL")]
    ack: Option<String>,
    /// Idempotency key: a retry with the same key returns the first result.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

/// Splits at the last `=`, because a key may contain one and a version cannot.
fn version_of(text: &str) -> Result<(String, Position), String> {
    let (key, version) = text.rsplit_once('=').ok_or("expected KEY=ETAG")?;
    let version = version.trim_matches('"').parse::<Position>();
    Ok((key.to_owned(), version.map_err(|error| error.to_string())?))
}

pub(super) async fn run(session: &Session, mut args: BatchArgs) -> anyhow::Result<()> {
    let ack = args.ack.take();
    let idempotency_key = args.idempotency_key.take();
    let request = session
        .replica()?
        .batch_json(&args.body()?)
        .ack_level(ack.as_deref())
        .idempotency_key(idempotency_key.as_deref());
    write_replica(session, request, "applied the batch").await
}

impl BatchArgs {
    fn body(self) -> anyhow::Result<Value> {
        if let Some(batch) = self.batch {
            return json_argument(&batch);
        }
        let delete = |key: String| Operation::Delete { key: encode_key(key.as_bytes()) };
        let put = |(key, value): (String, String)| Operation::Put {
            key: encode_key(key.as_bytes()),
            value: Some(value),
            value_base64: None,
            content_type: None,
            ttl_seconds: None,
        };
        let operations: Vec<_> =
            self.deletes.into_iter().map(delete).chain(self.puts.into_iter().map(put)).collect();
        if operations.is_empty() {
            bail!("the batch is empty; pass --put, --delete or a JSON body");
        }
        let exists = |key: String, exists| Compare {
            key: encode_key(key.as_bytes()),
            is: Condition::Exists(exists),
        };
        let present = self.present.into_iter().map(|key| exists(key, true));
        let absent = self.absent.into_iter().map(|key| exists(key, false));
        let mut compares: Vec<_> = present.chain(absent).collect();
        for (key, version) in self.versions {
            compares
                .push(Compare { key: encode_key(key.as_bytes()), is: Condition::Version(version) });
        }
        Ok(serde_json::to_value(BatchRequest { compares, operations })?)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        batch: BatchArgs,
    }

    fn body(arguments: &[&str]) -> anyhow::Result<Value> {
        Line::try_parse_from([&["batch"], arguments].concat())?.batch.body()
    }

    #[test]
    fn flags_are_converted_to_batch_request() {
        let flags =
            ["--put", "a b=1=2", "--delete", "c", "--absent", "a b", "--version-of", "c=d=\"1:4\""];
        let expected = json!({
            "if": [{"key": "a%20b", "exists": false}, {"key": "c%3Dd", "version": "1:4"}],
            "operations": [
                {"op": "delete", "key": "c"}, {"op": "put", "key": "a%20b", "value": "1=2"}
            ],
        });
        assert_eq!(body(&flags).unwrap(), expected);
        assert_eq!(body(&[&expected.to_string()]).unwrap(), expected);
    }

    #[test]
    fn invalid_arguments_are_rejected_before_sending() {
        for arguments in [&["--absent", "a"][..], &["--put", "a"], &["{}", "--put", "a=1"], &["{"]]
        {
            assert!(body(arguments).is_err(), "{arguments:?}");
        }
        assert!(body(&["--put", "a=1", "--version-of", "a=new"]).is_err());
    }
}
