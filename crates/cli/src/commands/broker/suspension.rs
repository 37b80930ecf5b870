//! `quartet broker suspend`, `resume` and `suspension`.

use api::broker::{SUSPENDABLE, SuspensionResponse};
use client::request::Request;

use crate::commands::Session;
use crate::output::say;

#[derive(Debug, clap::Args)]
pub(crate) struct ActivityArgs {
    /// Activity to change.
    #[arg(default_value = "all", value_parser = SUSPENDABLE.to_vec(), ignore_case = true)]
    pub(super) activity: String,
}

/// Sends the request, and prints the resulting state.
pub(super) async fn show(
    session: &Session,
    request: Request<SuspensionResponse>,
) -> anyhow::Result<()> {
    let Some(suspension) = session.call(request).await? else { return Ok(()) };
    let state = |is_suspended: bool| if is_suspended { "suspended" } else { "active" };
    say!("retention: {}", state(suspension.retention));
    say!("webhooks: {}", state(suspension.webhooks));
    Ok(())
}
