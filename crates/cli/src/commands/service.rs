//! `quartet service`: service registration and discovery in the coordinator.

use anyhow::Context as _;
use api::coordinator::latest::Instance;
use clap::Subcommand;
use serde_json::{Value, json};

use super::settings::{Flags, Patch, Resource, only};
use super::{Session, or_dash, pair};
use crate::http::HttpError;
use crate::output::{Listing, Output, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// List the registered services.
    Ls {
        #[command(flatten)]
        filter: TagFilter,
    },
    /// List the instances of a service.
    Show {
        /// Service name.
        service: Segment,
        /// Show only healthy instances.
        #[arg(long)]
        healthy: bool,
        #[command(flatten)]
        filter: TagFilter,
    },
    /// Register an instance or change its registration.
    ///
    /// Only the settings that you pass are changed; all others keep their values.
    Register(Box<RegisterArgs>),
    /// Send a heartbeat for an instance that has a TTL check.
    Heartbeat {
        /// Service name.
        service: Segment,
        /// Instance name.
        #[arg(value_parser = instance)]
        instance: Segment,
    },
    /// Print the instances of a service, then stream their changes until Ctrl-C.
    Watch {
        /// Service name.
        service: Segment,
        #[command(flatten)]
        filter: TagFilter,
    },
    /// Deregister an instance.
    Rm {
        /// Service name.
        service: Segment,
        /// Instance name.
        #[arg(value_parser = instance)]
        instance: Segment,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct TagFilter {
    /// Include only instances with this tag (repeatable; an instance must have all of them).
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RegisterArgs {
    /// Service name.
    service: Segment,
    /// Instance name.
    #[arg(value_parser = instance)]
    instance: Segment,
    /// Host name or IP address. Required for a new instance.
    address: Option<String>,
    /// Port. Required for a new instance.
    port: Option<u16>,
    /// Tag (repeatable). The given tags replace the current ones.
    #[arg(long = "tag", value_name = "TAG")]
    tags: Option<Vec<String>>,
    /// Metadata entry (repeatable). Other entries are kept.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    meta: Vec<(String, String)>,
    /// Use a TTL check: deregister the instance after this many seconds without a
    /// `quartet service heartbeat`.
    #[arg(long, value_name = "SECONDS", group = "check", conflicts_with = "interval_seconds")]
    ttl_seconds: Option<u64>,
    /// Use an HTTP check: a path on the instance, such as /health, or a URL that the coordinator
    /// polls.
    #[arg(long, value_name = "PATH", group = "check")]
    http: Option<String>,
    /// Use a TCP check: the address that must accept connections. Without a host, the instance's.
    #[arg(long, value_name = "[HOST]:PORT", group = "check")]
    tcp: Option<String>,
    /// Use a gRPC check: the address of a gRPC health service. Without a host, the instance's.
    #[arg(long, value_name = "[HOST]:PORT[/SERVICE]", group = "check")]
    grpc: Option<String>,
    /// Use TLS for the gRPC check.
    #[arg(long, requires = "grpc")]
    grpc_tls: bool,
    /// Accept any certificate in the HTTPS or gRPC check.
    #[arg(long, requires = "check")]
    tls_skip_verify: bool,
    /// Seconds between HTTP, TCP or gRPC checks. Default for a new check: 10.
    #[arg(long, value_name = "SECONDS")]
    interval_seconds: Option<u64>,
    /// Reset settings to their defaults, by flag name (comma-separated), as in --unset tag.
    /// Remove the health check with --unset check, and one metadata entry with --unset meta.NAME.
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    unset: Vec<String>,
}

const FLAGS: Flags = &[
    ("address", "/address"),
    ("port", "/port"),
    ("tag", "/tags"),
    ("meta", "/meta"),
    ("check", "/check"),
    ("ttl-seconds", "/check/ttl_seconds"),
    ("http", "/check/http"),
    ("tcp", "/check/tcp"),
    ("grpc", "/check/grpc"),
    ("grpc-tls", "/check/grpc_tls"),
    ("tls-skip-verify", "/check/tls_skip_verify"),
    ("interval-seconds", "/check/interval_seconds"),
];

/// `/v1/services/{service}/watch` is the watch stream, not an instance.
fn instance(text: &str) -> Result<Segment, &'static str> {
    if text == "watch" {
        return Err("the instance name `watch` is reserved");
    }
    text.parse()
}

async fn register(session: &Session, args: RegisterArgs) -> anyhow::Result<()> {
    let mut patch = Patch::new(FLAGS);
    if args.ttl_seconds.is_some()
        || args.http.is_some()
        || args.tcp.is_some()
        || args.grpc.is_some()
    {
        // An instance has at most one kind of check.
        patch.clear(&["/check/ttl_seconds", "/check/http", "/check/tcp", "/check/grpc"]);
        patch.clear(&["/check/grpc_tls", "/check/tls_skip_verify"]);
    }
    if args.ttl_seconds.is_some() {
        patch.clear(&["/check/interval_seconds"]);
    }
    patch.set("address", args.address);
    patch.set("port", args.port);
    patch.set("tag", args.tags);
    patch.insert("meta", args.meta);
    patch.set("ttl-seconds", args.ttl_seconds);
    patch.set("http", args.http);
    patch.set("tcp", args.tcp);
    patch.set("grpc", args.grpc);
    patch.set("grpc-tls", args.grpc_tls.then_some(true));
    patch.set("tls-skip-verify", args.tls_skip_verify.then_some(true));
    patch.set("interval-seconds", args.interval_seconds);
    patch.unset(&args.unset)?;
    let resource = Resource {
        requests: session.coordinator()?.requests().instance(&args.service, &args.instance),
        label: format!("instance {} of service {}", args.instance, args.service),
        settings: |view| only(view, &["address", "port", "tags", "meta", "check"]),
        required: &[(&["/port"], "an address and a port")],
    };
    let response = resource.apply(&patch, None).await?;
    session.confirm(&response, &format!("registered {}", resource.label))
}

pub(crate) async fn run(session: &Session, command: ServiceCommand) -> anyhow::Result<()> {
    let coordinator = session.coordinator()?.requests();
    match command {
        ServiceCommand::Ls { filter } => {
            let list = session.call(coordinator.services_tagged(&filter.tags)).await?;
            let Some(list) = list else { return Ok(()) };
            Listing::of(&list.services)
                .column("SERVICE", |entry| &entry.service)
                .column("INSTANCES", |entry| entry.instances)
                .column("HEALTHY", |entry| entry.healthy)
                .print();
        }
        ServiceCommand::Show { service, healthy, filter } => {
            let request =
                coordinator.service_tagged(&service, healthy.then_some(true), &filter.tags);
            let Some(found) = session.call(request).await? else { return Ok(()) };
            Listing::of(&found.instances)
                .column("INSTANCE", |entry| &entry.instance)
                .column("ADDRESS", |entry| format!("{}:{}", entry.address, entry.port))
                .column("STATUS", status)
                .column("LEASE", |entry| or_dash(entry.lease))
                .column("TAGS", |entry| entry.tags.join(", "))
                .print();
        }
        ServiceCommand::Register(args) => register(session, *args).await?,
        ServiceCommand::Heartbeat { service, instance } => {
            let done = format!("sent a heartbeat for instance {instance} of service {service}");
            session.execute(coordinator.heartbeat(&service, &instance), &done).await?;
        }
        ServiceCommand::Watch { service, filter } => watch(session, &service, &filter.tags).await?,
        ServiceCommand::Rm { service, instance } => {
            let done = format!("deregistered instance {instance} of service {service}");
            session.execute(coordinator.instance(&service, &instance).delete(), &done).await?;
        }
    }
    Ok(())
}

/// The health of an instance, with the reason if its check fails.
fn status(instance: &Instance) -> String {
    let status = format!("{:?}", instance.status).to_lowercase();
    match &instance.reason {
        Some(reason) => format!("{status} ({reason})"),
        None => status,
    }
}

async fn watch(session: &Session, service: &str, tags: &[String]) -> anyhow::Result<()> {
    let events = session.coordinator()?.watch_service_tagged(service, tags).await;
    let mut events = events.map_err(HttpError::from)?;
    // With a filter, `delete` also reports an instance that has lost a tag.
    let removed = if tags.is_empty() { "deregistered" } else { "deregistered or untagged" };
    loop {
        let event = events.next().await.context("the watch failed")?;
        let data: Value = serde_json::from_str(&event.data)?;
        match &*event.event {
            name if session.output == Output::Json => {
                say!("{}", json!({ "event": name, "data": data }));
            }
            "put" => {
                let found: Instance = serde_json::from_value(data)?;
                say!("{}  {}:{}  {}", found.instance, found.address, found.port, status(&found));
            }
            "delete" => say!("{}  {removed}", data["instance"].as_str().unwrap_or_default()),
            _ => {}
        }
    }
}
