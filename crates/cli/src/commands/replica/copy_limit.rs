//! `quartet replica copy-limit`: the bandwidth limit of full resyncs.

use api::replica::MAX_COPY_MIB_PER_SECOND;
use clap::Args;

use super::selected_groups;
use crate::commands::Session;
use crate::output::say;

#[derive(Debug, Args)]
pub(crate) struct CopyLimitArgs {
    /// The new limit in MiB/s, 1 to 100000. Default: show the current limit.
    #[arg(value_name = "MIB_PER_SECOND")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_COPY_MIB_PER_SECOND))]
    limit: Option<u64>,
    /// Return each node to its setting replication.copy_mib_per_second.
    #[arg(long, conflicts_with = "limit")]
    reset: bool,
    /// Show or change only this replication group. Default: all groups.
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
}

pub(super) async fn run(session: &Session, args: CopyLimitArgs) -> anyhow::Result<()> {
    let groups = selected_groups(session, args.group.clone()).await?;
    if groups.is_empty() {
        return run_in_group(session, &args, None).await;
    }
    for group in &groups {
        run_in_group(session, &args, Some(group)).await?;
    }
    Ok(())
}

async fn run_in_group(
    session: &Session,
    args: &CopyLimitArgs,
    group: Option<&str>,
) -> anyhow::Result<()> {
    let replica = session.replica()?;
    let request = match args.limit {
        Some(limit) => replica.set_copy_limit(group, limit),
        None if args.reset => replica.reset_copy_limit(group),
        None => replica.copy_limit(group),
    };
    let Some(limit) = session.call(request).await? else { return Ok(()) };
    let label = group.map(|group| format!("group {group}: ")).unwrap_or_default();
    let origin = if limit.overridden {
        format!("overrides the configured {} MiB/s", limit.configured_mib_per_second)
    } else {
        "replication.copy_mib_per_second".to_owned()
    };
    say!("{label}copy limit: {} MiB/s ({origin})", limit.mib_per_second);
    Ok(())
}
