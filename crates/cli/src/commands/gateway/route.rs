//! `quartet route put`: the settings of a route as flags.

use std::path::PathBuf;

use api::gateway::Name;

use crate::commands::Session;
use crate::commands::settings::{Creation, Flags, Patch, Resource, except};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct PutArgs {
    /// Route name.
    name: Segment,
    /// Match requests for this host, such as shop.example.org or *.example.org.
    #[arg(long)]
    host: Option<String>,
    /// Match requests whose path starts with these whole segments.
    #[arg(long, value_name = "/PREFIX")]
    path_prefix: Option<String>,
    /// Forward to this registered service, replacing the current destination.
    #[arg(long)]
    service: Option<Name>,
    /// Forward to this fixed endpoint (repeatable), replacing the current destination.
    #[arg(long = "to", value_name = "URL", conflicts_with = "service")]
    endpoint_urls: Option<Vec<String>>,
    /// Remove the path prefix before forwarding. Turn it off with --strip-prefix=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    strip_prefix: Option<bool>,
    /// Timeout until the response headers arrive, including retries, in milliseconds.
    #[arg(long, value_name = "MS")]
    timeout_ms: Option<u64>,
    /// Maximum number of retries of a request that is safe to retry, 0 to 5.
    #[arg(long, value_name = "N")]
    retries: Option<u32>,
    /// Reset settings to their defaults, by flag name (comma-separated), as in --unset host.
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    unset: Vec<String>,
    /// Replace all settings with this JSON file (- for stdin), in the format of
    /// PUT /v1/routes/{name}. Other flags override the file.
    #[arg(long, value_name = "FILE")]
    spec: Option<PathBuf>,
}

const FLAGS: Flags = &[
    ("host", "/match/host"),
    ("path-prefix", "/match/path_prefix"),
    ("service", "/service"),
    ("to", "/endpoints"),
    ("strip-prefix", "/strip_prefix"),
    ("timeout-ms", "/policy/timeout_ms"),
    ("retries", "/policy/retries"),
];

pub(super) async fn put(session: &Session, args: PutArgs) -> anyhow::Result<()> {
    let mut patch = Patch::new(FLAGS);
    if args.service.is_some() || args.endpoint_urls.is_some() {
        // A route has exactly one kind of destination.
        patch.clear(&["/service", "/endpoints", "/dns", "/redirect"]);
    }
    patch.set("host", args.host);
    patch.set("path-prefix", args.path_prefix);
    patch.set("service", args.service);
    patch.set("to", args.endpoint_urls);
    patch.set("strip-prefix", args.strip_prefix);
    patch.set("timeout-ms", args.timeout_ms);
    patch.set("retries", args.retries);
    patch.unset(&args.unset)?;
    let resource = Resource {
        requests: session.gateway()?.route_definition(&args.name),
        label: format!("route {}", args.name),
        settings: |view| except(view, &["name", "source"]),
        required: &[
            (&["/match"], "--host or --path-prefix"),
            (&["/service", "/endpoints"], "--service or --to"),
        ],
    };
    let response = resource.apply_with(&patch, args.spec.as_deref(), Creation::OwnFields).await?;
    session.confirm(&response, &format!("saved {}", resource.label))
}
