//! `quartet method put`: the settings of an RPC method as flags.

use std::path::PathBuf;

use api::gateway::{HttpMethod, Name};
use serde_json::Value;

use crate::commands::Session;
use crate::commands::settings::{Flags, Patch, Resource, except};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct PutArgs {
    /// Method name.
    name: Segment,
    /// Service that handles the calls. Required for a new method.
    #[arg(long)]
    service: Option<Name>,
    /// Request path, such as /v1/price/{sku}, where {sku} is filled in from that field of the
    /// call's data. Required for a new method.
    #[arg(long)]
    path: Option<String>,
    /// HTTP method of the request. Default for a new method: POST.
    #[arg(long, value_name = "METHOD", value_parser = http_method)]
    http_method: Option<HttpMethod>,
    /// Timeout of a call, in milliseconds. Default for a new method: 15000.
    #[arg(long, value_name = "MS")]
    timeout_ms: Option<u64>,
    /// Allow the gateway to retry calls whose response was lost. Forbid it with
    /// --idempotent=false. Default: follows the HTTP method.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    idempotent: Option<bool>,
    /// Reset settings to their defaults, by flag name (comma-separated), as in --unset timeout-ms.
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    unset: Vec<String>,
    /// Replace all settings with this JSON file (- for stdin), in the format of
    /// PUT /v1/methods/{name}. Other flags override the file.
    #[arg(long, value_name = "FILE")]
    spec: Option<PathBuf>,
}

const FLAGS: Flags = &[
    ("service", "/service"),
    ("path", "/path"),
    ("http-method", "/http_method"),
    ("timeout-ms", "/timeout_ms"),
    ("idempotent", "/idempotent"),
];

pub(super) async fn put(session: &Session, args: PutArgs) -> anyhow::Result<()> {
    let mut patch = Patch::new(FLAGS);
    patch.set("service", args.service);
    patch.set("path", args.path);
    patch.set("http-method", args.http_method);
    patch.set("timeout-ms", args.timeout_ms);
    patch.set("idempotent", args.idempotent);
    patch.unset(&args.unset)?;
    let resource = Resource {
        requests: session.gateway()?.method(&args.name),
        label: format!("method {}", args.name),
        settings: |view| except(view, &["name", "built_in", "summary"]),
        required: &[(&["/service"], "--service"), (&["/path"], "--path")],
    };
    let response = resource.apply(&patch, args.spec.as_deref()).await?;
    session.confirm(&response, &format!("saved {}", resource.label))
}

fn http_method(text: &str) -> Result<HttpMethod, &'static str> {
    serde_json::from_value(Value::from(text.to_ascii_uppercase()))
        .map_err(|_| "expected GET, HEAD, POST, PUT, PATCH, DELETE or OPTIONS")
}
