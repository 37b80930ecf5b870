//! `quartet safe-to-stop`: asks one node whether it can stop without causing an outage.

use anyhow::{bail, ensure};
use api::node::{SAFE_TO_STOP, SafeToStopResponse};
use tokio::time::{Duration, Instant};

use super::Session;
use crate::exit::ExitWith;
use crate::http::HttpError;
use crate::output::{Output, note, say};
use crate::url;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(crate) struct SafeToStopArgs {
    /// Client URL of the coordinator, broker or replica node itself, not of a gateway or load
    /// balancer. Default: the value of --endpoint.
    #[arg(value_parser = url::endpoint)]
    url: Option<String>,
    /// Wait up to this long for the node to become safe to stop.
    #[arg(long, default_value = "0", value_name = "SECONDS")]
    wait: u32,
    /// Ignore groups that are configured with fewer than three members or a static primary, and
    /// accept their downtime.
    #[arg(long)]
    ignore_non_redundant: bool,
}

pub(crate) async fn run(session: &Session, args: SafeToStopArgs) -> anyhow::Result<()> {
    let urls: Vec<_> = args.url.into_iter().chain(session.endpoints.urls()).collect();
    let [node] = &urls[..] else {
        bail!("give the URL of one node, either as an argument or with --endpoint")
    };
    let url::UrlParts { origin, path, .. } = url::split(node).map_err(anyhow::Error::msg)?;
    ensure!(
        path.trim_matches('/').is_empty(),
        "{node} is not the URL of a node; a gateway would check an arbitrary node"
    );
    let url = format!("{origin}{SAFE_TO_STOP}?ignore_non_redundant={}", args.ignore_non_redundant);
    let deadline = Instant::now() + Duration::from_secs(args.wait.into());
    let mut shown = String::new();
    loop {
        let outcome = check(session, &url).await;
        let can_wait = Instant::now() < deadline;
        let reason = match outcome {
            Ok(response) if response.safe || !can_wait => return report(session.output, &response),
            Ok(response) => response.reasons.into_iter().next().unwrap_or_default(),
            Err(error) if error.status == Some(404) => bail!(
                "{origin} has no safe-to-stop check: it is a gateway, or runs version 0.1.0; see \
                 docs/operations/upgrades.md"
            ),
            // The node may be starting.
            Err(error) if can_wait && matches!(error.status, None | Some(503)) => {
                error.to_string().lines().next().unwrap_or_default().to_owned()
            }
            Err(error) => return Err(error.into()),
        };
        if reason != shown {
            note!("waiting: {reason}");
            shown = reason;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn check(session: &Session, url: &str) -> Result<SafeToStopResponse, HttpError> {
    match session.http.call("GET", url)?.send().await {
        Ok(reply) => Ok(reply.json()?),
        Err(error) => {
            let fields = serde_json::to_value(&error.extensions);
            fields.and_then(serde_json::from_value).map_err(|_| error.into())
        }
    }
}

fn report(output: Output, response: &SafeToStopResponse) -> anyhow::Result<()> {
    match output {
        Output::Json => output.json(response)?,
        Output::Table if response.safe => say!("{} is safe to stop.", response.node),
        Output::Table => {
            say!("{} is not safe to stop:\n  {}", response.node, response.reasons.join("\n  "));
        }
    }
    if response.safe { Ok(()) } else { Err(ExitWith(1).into()) }
}
