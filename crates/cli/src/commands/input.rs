//! Reads values from arguments, files and stdin.
//!
//! Opaque values are passed on byte for byte. JSON and NDJSON may have a UTF-8 byte order mark
//! and CRLF line endings.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail};
use client::broker::Payload;
use serde_json::Value;

const BOM: &[u8] = b"\xef\xbb\xbf";

/// The bytes of an argument, or of stdin if the argument is `-`.
pub(crate) fn payload(argument: &str) -> anyhow::Result<Vec<u8>> {
    if argument != "-" {
        return Ok(argument.as_bytes().to_vec());
    }
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes).context("cannot read stdin")?;
    Ok(bytes)
}

/// Reads an NDJSON batch of messages.
pub(crate) fn batch(argument: &str) -> anyhow::Result<Payload> {
    let body = payload(argument)?;
    let lines = text(&body).context("the input is not valid NDJSON")?.replace("\r\n", "\n");
    Ok(Payload::bytes(lines).content_type(api::headers::NDJSON))
}

/// Reads one message, and detects its content type.
pub(crate) fn message(argument: &str) -> anyhow::Result<Payload> {
    let body = payload(argument)?;
    let content_type = (!body.is_empty()).then(|| content_type(&body).to_owned());
    Ok(Payload { content_type, ..Payload::bytes(body) })
}

/// `application/json` if the payload is JSON, otherwise plain text or bytes.
pub(crate) fn content_type(payload: &[u8]) -> &'static str {
    if serde_json::from_slice::<serde::de::IgnoredAny>(payload).is_ok() {
        "application/json"
    } else if std::str::from_utf8(payload).is_ok() {
        "text/plain; charset=utf-8"
    } else {
        "application/octet-stream"
    }
}

pub(crate) fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(BOM).unwrap_or(bytes)
}

/// Parses a flag value of the form `name=value`.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

/// Parses a duration. Rejects NaN and infinity, which JSON would turn into `null`.
pub(crate) fn seconds(text: &str) -> Result<f64, &'static str> {
    let seconds = text.parse().ok().filter(|seconds: &f64| seconds.is_finite());
    seconds.ok_or("expected a number of seconds, such as 30 or 0.5")
}

/// Parses an argument, or stdin if the argument is `-`, as JSON.
pub(crate) fn json_argument(argument: &str) -> anyhow::Result<Value> {
    json(&payload(argument)?).with_context(|| match argument {
        "-" => "stdin is not valid JSON".to_owned(),
        _ => format!("`{argument}` is not valid JSON"),
    })
}

/// Parses a file, or stdin if the path is `-`, as JSON.
pub(crate) fn json_file(file: &Path) -> anyhow::Result<Value> {
    if file == Path::new("-") {
        return json_argument("-");
    }
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    json(&bytes).with_context(|| format!("{} is not valid JSON", file.display()))
}

fn json(bytes: &[u8]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(text(bytes)?)?)
}

pub(crate) fn text(bytes: &[u8]) -> anyhow::Result<&str> {
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        bail!("it is encoded as UTF-16; save it as UTF-8");
    }
    Ok(std::str::from_utf8(without_bom(bytes))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_type_is_detected_from_bytes() {
        assert_eq!(content_type(b"{\"a\":1}"), "application/json");
        assert_eq!(content_type(b"hello"), "text/plain; charset=utf-8");
        assert_eq!(content_type(&[0xff]), "application/octet-stream");
    }

    #[test]
    fn json_with_bom_and_crlf_is_accepted() {
        assert_eq!(json_argument("\u{feff}{\r\n\"a\": 1\r\n}\r\n").unwrap()["a"], 1);
        let batch = batch("\u{feff}{\"data\":1}\r\n{\"data\":2}\r\n").unwrap();
        assert_eq!(batch.data, "{\"data\":1}\n{\"data\":2}\n");
    }

    #[test]
    fn opaque_message_keeps_bom_and_crlf() {
        let message = "\u{feff}{}\r\n";
        assert_eq!(super::message(message).unwrap().data, message.as_bytes());
    }

    #[test]
    fn utf16_json_error_names_encoding() {
        assert!(json(b"\xff\xfe{\0}\0").unwrap_err().to_string().contains("UTF-16"));
    }
}
