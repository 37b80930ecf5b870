//! `quartet backup restore`: creates the data directory of a new cluster.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;
use cli::companion::SharedArgs;
use cli::output::{Output, say};

use super::ArchiveArgs;
use super::list::LagRow;
use crate::catalog::Depth;
use crate::restore::Restore;
use crate::restore::selection::Selection;

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    archive: ArchiveArgs,

    #[command(flatten)]
    selection: Selection,

    /// Data directory to create. It must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,

    /// Options for the `restore` command of the service, such as --name and --initial-cluster.
    #[arg(last = true, value_name = "SERVICE OPTIONS")]
    service_options: Vec<OsString>,
}

pub(crate) async fn run(mut args: RestoreArgs, shared: &SharedArgs) -> Result<()> {
    let repository = args.archive.open_for_restore(shared).await?;
    let catalog = args.selection.resolve(&repository, Depth::Summary).await?;
    let set = args.selection.choose_complete(&catalog)?;
    let restore = Restore {
        repository: &repository,
        set,
        selection: &args.selection,
        data_dir: &args.data_dir,
        service_options: &args.service_options,
        stop: &client::app::shutdown_signal()?,
    };
    let summary = restore.run().await?;
    if args.archive.output(shared) == Output::Json {
        return Output::Json.json(&serde_json::json!({
            "service": set.manifest.header.service,
            "cluster": set.history(),
            "set": set.number(),
            "summary": summary,
            "lag": args.selection.lag_in(set).map(LagRow::from),
        }));
    }
    say!("{summary}");
    Ok(())
}
