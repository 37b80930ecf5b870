//! `quartet backup retire`: records that a service is no longer archived on purpose.

use anyhow::{Result, bail, ensure};
use cli::companion::SharedArgs;
use cli::output::say;

use super::endpoints::Endpoints;
use crate::service::Service;

#[derive(Debug, clap::Args)]
pub(crate) struct RetireArgs {
    /// Service whose archiver has stopped. It can be omitted if --endpoint names its nodes.
    service: Option<Service>,

    /// Succeed even if only some nodes of --endpoint record it.
    #[arg(long)]
    allow_incomplete: bool,
}

pub(crate) async fn run(args: RetireArgs, shared: &SharedArgs) -> Result<()> {
    let endpoints = Endpoints::of_arguments(args.service, shared)?;
    // One node suffices, but the record would be lost when that node is replaced.
    let results = endpoints.retire_on_all().await;
    let retired = results.iter().filter(|result| result.is_ok()).count();
    let failures = results.iter().filter_map(|result| result.as_ref().err());
    let failures: Vec<String> = failures.map(ToString::to_string).collect();
    if retired == 0 {
        bail!("cannot retire the archiver: {}", failures.join("\n"));
    }
    // Without `--endpoint`, the list has every node that a local cluster could have.
    if !shared.endpoints()?.is_empty() {
        ensure!(
            failures.is_empty() || args.allow_incomplete,
            "only {retired} of {} nodes have retired the archiver; retry, or pass --allow-incomplete: {}",
            results.len(),
            failures.join("\n")
        );
        for failure in failures {
            cli::output::aside(format_args!("warning: {failure}"));
        }
    }
    say!(
        "retired the archiver; the age of the archive is not monitored until an archiver runs again"
    );
    Ok(())
}
