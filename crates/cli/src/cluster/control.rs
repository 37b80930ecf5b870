//! `quartet node`: kills, stops, pauses, resumes or restarts one node of a local cluster.

use anyhow::Context;
use clap::Subcommand;
use rustix::process::Signal;

use super::files::NodeFiles;
use super::record::NodeRecord;
use super::{Cluster, DataDir, down, monitor, process, ready};
use crate::http::Http;
use crate::output::{Output, note};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Simulate a crash: send SIGKILL to a node and wait until it has exited.
    Kill(NodeArgs),
    /// Shut a node down gracefully, and kill it if that takes more than 20 seconds.
    Stop(NodeArgs),
    /// Simulate a stall: send SIGSTOP to a node. Its connections stay open.
    Pause(NodeArgs),
    /// Let a paused node continue.
    Resume(NodeArgs),
    /// Start a node again with the same data and addresses, and wait until it is ready.
    ///
    /// A node that is running is stopped first. As with `quartet up`, the node inherits the
    /// environment variables of this command.
    Restart {
        #[command(flatten)]
        node: NodeArgs,
        /// Do not wait until the node is ready, which may need other nodes that are down.
        #[arg(long)]
        no_wait: bool,
    },
    /// Run a node until it or its owner exits. `quartet up --owner` starts this command.
    #[command(hide = true)]
    Monitor {
        #[command(flatten)]
        node: NodeArgs,
        /// ID of the process that the node must not outlive.
        #[arg(long, value_name = "PID", value_parser = clap::value_parser!(i32).range(1..))]
        owner: i32,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Name of the node, as `quartet status` lists it, such as broker-2.
    name: String,
    #[command(flatten)]
    data: DataDir,
}

impl NodeArgs {
    /// The port offset does not matter, because the record has the node's addresses.
    fn cluster(&self) -> anyhow::Result<Cluster> {
        Cluster::new(&self.data.data, 0)
    }

    fn record(&self) -> anyhow::Result<NodeRecord> {
        NodeRecord::find(&self.cluster()?, &self.name)
    }
}

/// Runs the command. With JSON output, it prints the node's description afterwards.
pub(crate) async fn run(command: NodeCommand, output: Output) -> anyhow::Result<()> {
    let record = match command {
        NodeCommand::Kill(node) => {
            let record = node.record()?;
            process::kill(&record.files).await?;
            note!("  {:<14} killed", record.name());
            record
        }
        NodeCommand::Stop(node) => {
            let record = node.record()?;
            let pid = process::running(&record.files)
                .with_context(|| format!("cannot stop {}: it is not running", record.name()))?;
            down::stop_node(&record.files, pid).await?;
            record
        }
        NodeCommand::Pause(node) => signal(&node, Signal::STOP, "paused")?,
        NodeCommand::Resume(node) => signal(&node, Signal::CONT, "resumed")?,
        NodeCommand::Restart { node, no_wait } => {
            let wait = if no_wait { ready::Wait::No } else { ready::Wait::UntilReady };
            return restart(&node.record()?, wait, output).await;
        }
        NodeCommand::Monitor { node, owner } => {
            let files = NodeFiles::new(&node.cluster()?.data, &node.name);
            return monitor::run(&files, owner).await;
        }
    };
    if output == Output::Json {
        output.json(&record.describe(process::running(&record.files)))?;
    }
    Ok(())
}

fn signal(node: &NodeArgs, signal: Signal, outcome: &str) -> anyhow::Result<NodeRecord> {
    let record = node.record()?;
    process::send(&record.files, signal)?;
    note!("  {:<14} {outcome}", record.name());
    Ok(record)
}

async fn restart(record: &NodeRecord, wait: ready::Wait, output: Output) -> anyhow::Result<()> {
    if let Some(pid) = process::running(&record.files) {
        down::stop_node(&record.files, pid).await?;
    }
    let mut started = monitor::start_node(record).await?;
    match wait {
        ready::Wait::UntilReady => {
            ready::wait(&Http::for_probes(), record, Some(&mut started.child)).await?;
            note!("  {:<14} ready", record.name());
        }
        ready::Wait::No => note!("  {:<14} started", record.name()),
    }
    if output == Output::Json {
        output.json(&record.describe(Some(started.pid)))?;
    }
    Ok(())
}
