//! `quartet route put`: the settings of a route as flags. Also the columns of `quartet route ls`.

use std::path::PathBuf;

use api::gateway::Name;
use api::gateway::latest::RouteSpec;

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
    /// Match only the paths that also match this regular expression.
    #[arg(long, value_name = "REGEX")]
    path_regex: Option<String>,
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
    ("path-regex", "/match/path_regex"),
    ("service", "/service"),
    ("to", "/endpoints"),
    ("strip-prefix", "/strip_prefix"),
    ("timeout-ms", "/policy/timeout_ms"),
    ("retries", "/policy/retries"),
];

pub(super) fn prefixes(spec: &RouteSpec) -> String {
    let mut text = match &spec.matches.path_prefix {
        Some(prefix) => prefix.clone(),
        None if spec.path_prefixes.is_empty() => "-".to_owned(),
        None => spec.path_prefixes.join(", "),
    };
    if let Some(regex) = &spec.path_regex {
        text.extend([" ~ ", regex.as_str()]);
    }
    text
}

pub(super) fn destination(spec: &RouteSpec) -> String {
    let mut targets = Vec::new();
    if let Some(respond) = &spec.respond {
        targets.push(format!("fixed response {}", respond.status.unwrap_or(200)));
    }
    if let Some(files) = &spec.files {
        targets.push(format!("files in {}", files.root));
    }
    if let Some(service) = &spec.service {
        targets.push(service.to_string());
    }
    targets.extend_from_slice(&spec.endpoints);
    targets.join(", ")
}

pub(super) async fn put(session: &Session, args: PutArgs) -> anyhow::Result<()> {
    let mut patch = Patch::new(FLAGS);
    if args.service.is_some() || args.endpoint_urls.is_some() {
        // A route has exactly one kind of destination.
        patch.clear(&["/service", "/endpoints", "/dns", "/redirect"]);
    }
    patch.set("host", args.host);
    patch.set("path-prefix", args.path_prefix);
    patch.set("path-regex", args.path_regex);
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
