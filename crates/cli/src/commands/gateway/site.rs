//! `quartet site`: the settings of the gateway's hosts.

use std::path::PathBuf;

use super::{show, warn_rejected};
use crate::commands::settings::{Flags, Patch, Resource, except};
use crate::commands::{Session, input, or_dash};
use crate::output::Listing;
use crate::url::Segment;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SiteCommand {
    /// List sites with the status of their certificates.
    Ls,
    /// Print a site as JSON.
    Show {
        /// Host name.
        host: Segment,
    },
    /// Create a site or change its settings.
    ///
    /// Only the settings that you pass are changed, unless --spec replaces all of them.
    Put(PutArgs),
    /// Delete a site.
    Rm {
        /// Host name.
        host: Segment,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct PutArgs {
    /// Host name, or `*.DOMAIN`.
    host: Segment,
    /// Obtain and renew the certificate automatically.
    #[arg(long, value_name = "SOURCE", value_parser = ["acme"])]
    certificate: Option<String>,
    /// Redirect plain HTTP to HTTPS. Turn it off with --require-https=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    require_https: Option<bool>,
    /// Set a header on every response. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", value_parser = input::pair)]
    response_header: Vec<(String, String)>,
    /// Reset settings to their defaults, by flag name (comma-separated), as in --unset certificate.
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    unset: Vec<String>,
    /// Replace all settings with this JSON file (- for stdin), in the format of
    /// PUT /v1/sites/{host}. Other flags override the file.
    #[arg(long, value_name = "FILE")]
    spec: Option<PathBuf>,
}

const FLAGS: Flags = &[
    ("certificate", "/certificate"),
    ("require-https", "/require_https"),
    ("response-header", "/response_headers"),
];

pub(crate) async fn site(session: &Session, command: SiteCommand) -> anyhow::Result<()> {
    let gateway = session.gateway()?;
    match command {
        SiteCommand::Ls => {
            let Some(list) = session.call(gateway.sites()).await? else { return Ok(()) };
            Listing::of(&list.sites)
                .column("HOST", |site| &site.host)
                .column("HTTPS", |site| if site.require_https { "required" } else { "optional" })
                .column("CERTIFICATE", |site| {
                    or_dash(site.certificate_status.as_ref().map(|status| &status.state))
                })
                .column("EXPIRES", |site| {
                    let status = site.certificate_status.as_ref();
                    or_dash(status.and_then(|status| status.expires_at.as_ref()))
                })
                .print();
            warn_rejected(&list.refused);
            Ok(())
        }
        SiteCommand::Show { host } => show(gateway.site(&host).get()).await,
        SiteCommand::Put(args) => put(session, args).await,
        SiteCommand::Rm { host } => {
            session.execute(gateway.site(&host).delete(), &format!("deleted site {host}")).await
        }
    }
}

async fn put(session: &Session, args: PutArgs) -> anyhow::Result<()> {
    let mut patch = Patch::new(FLAGS);
    patch.set("certificate", args.certificate);
    patch.set("require-https", args.require_https);
    patch.insert("response-header", args.response_header);
    patch.unset(&args.unset)?;
    let resource = Resource {
        requests: session.gateway()?.site(&args.host),
        label: format!("site {}", args.host),
        settings: |view| except(view, &["host", "source", "certificate_status"]),
        required: &[],
    };
    let response = resource.apply(&patch, args.spec.as_deref()).await?;
    session.confirm(&response, &format!("saved {}", resource.label))
}
