//! Setup and status calls in the etcd v3 JSON API, which both etcd and the coordinator serve.

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::load::{Connection, Endpoint, get, post_json};

/// A member's own view of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Status {
    pub(crate) version: String,
    pub(crate) member: String,
    pub(crate) leader: Option<String>,
    pub(crate) term: u64,
}

pub(crate) fn encode(text: &str) -> String {
    STANDARD.encode(text)
}

/// Decodes a `bytes` field of a response. Returns `None` unless it is base64-encoded UTF-8.
pub(crate) fn decode(encoded: &Value) -> Option<String> {
    String::from_utf8(STANDARD.decode(encoded.as_str()?).ok()?).ok()
}

/// Returns the range of all keys under `directory/`. In ASCII, `0` follows `/`.
pub(crate) fn prefix_range(directory: &str) -> Value {
    json!({ "key": encode(&format!("{directory}/")), "range_end": encode(&format!("{directory}0")) })
}

pub(crate) async fn status(endpoint: &Endpoint) -> anyhow::Result<Status> {
    let request = post_json("/v3/maintenance/status", &json!({}));
    let response: Value = Connection::open(endpoint).await?.call(request).await?;
    // This API encodes 64-bit numbers as strings and omits zero values.
    let text = |value: &Value| value.as_str().map(str::to_owned);
    Ok(Status {
        version: text(&response["version"]).unwrap_or_default(),
        member: text(&response["header"]["member_id"])
            .context("the status response has no `header.member_id`")?,
        leader: text(&response["leader"]),
        term: text(&response["raftTerm"])
            .and_then(|term| term.parse().ok())
            .context("the status response has no valid `raftTerm`")?,
    })
}

/// Returns the version of a Quartet service. [`status`] reports the emulated etcd version instead.
pub(crate) async fn quartet_version(endpoint: &Endpoint) -> anyhow::Result<String> {
    let response = endpoint.send(get("/version")).await?;
    let body: Value =
        serde_json::from_slice(&response.body).context("/version returned invalid JSON")?;
    let version = body["version"].as_str().context("the /version response has no `version` field");
    version.map(str::to_owned)
}
