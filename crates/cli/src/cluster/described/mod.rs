//! `quartet up --file`: a cluster whose nodes, listeners and settings come from a description.
//!
//! - `description`: the format of the file, and its validation.
//! - `layout`: gives each node its name and its addresses.
//! - `free_ports`: finds and reserves ports.
//! - `settings`: builds the configuration of a node.
//! - `tokens`: creates the bearer tokens.
//!
//! **Invariant:** an invalid description is rejected before any file is written, and before any
//! node is started or stopped.

mod description;
mod free_ports;
mod layout;
mod settings;
mod tokens;

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::{Value, json};

use self::description::Description;
use self::free_ports::FreePorts;
use self::layout::PlacedNode;
use self::settings::SharedSettings;
use self::tokens::Tokens;
use super::plan::{DEFAULT_TRACE_DETAIL, OtlpArgs};
use super::process::{self, Launch};
use super::ready::Wait;
use super::record::NodeRecord;
use super::up::{self, Options, RunningNode};
use super::{Cluster, ports};
use crate::output::{Output, say};

/// A node whose files are ready to be written.
struct PreparedNode {
    record: NodeRecord,
    config: String,
    launch: Launch,
}

/// Starts the nodes that `file` describes. The path `-` means stdin.
pub(crate) async fn run(
    cluster: &Cluster,
    file: &Path,
    otlp: &OtlpArgs,
    options: Options,
) -> anyhow::Result<()> {
    let description = Description::read(file)?;
    let base_dir = base_directory(file)?;
    // The ports stay reserved for as long as this command runs.
    let mut free_ports = FreePorts::default();
    let nodes = layout::place(cluster, &description, options.owner, &mut free_ports)?;
    if options.mode.wait() == Wait::UntilReady {
        layout::check_probes(&nodes)?;
    }
    let tokens = Tokens::new(cluster, &description.tokens)?;
    // Other programs may be of a release that lacks the setting.
    let has_own_programs =
        description.programs.is_none() && nodes.iter().all(|node| node.group.program.is_none());
    let default_detail =
        (otlp.endpoint.is_some() && has_own_programs).then_some(DEFAULT_TRACE_DETAIL);
    let shared = SharedSettings {
        nodes: &nodes,
        tls: description.tls.as_ref(),
        tokens: &tokens,
        otlp_endpoint: otlp.endpoint.as_deref(),
        trace_detail: otlp.detail.as_deref().or(default_detail),
    };

    let mut prepared = Vec::new();
    for node in &nodes {
        prepared.push(PreparedNode {
            record: node.record.clone(),
            config: settings::config_text(node, &shared)?,
            launch: launch(cluster, &description, node, &base_dir)?,
        });
    }
    let records: Vec<NodeRecord> = prepared.iter().map(|node| node.record.clone()).collect();
    ports::check_addresses_free(&records)?;

    cluster.create_directories()?;
    tokens.save()?;
    for node in &prepared {
        process::write(&node.record.files.config(), &node.config)?;
        process::write_script(&node.record.files, &node.launch)?;
        node.record.save()?;
    }
    let startup = up::start_nodes(&records, options.mode.wait());
    let report = |running: &[RunningNode]| print(cluster, running, &tokens, options.output);
    up::supervise(cluster, startup, report, options.mode).await
}

/// Returns the directory to which the paths in a description are relative.
fn base_directory(file: &Path) -> anyhow::Result<PathBuf> {
    // For stdin, `-` resolves to a file in the current directory.
    let file = std::path::absolute(file).context("cannot determine the current directory")?;
    Ok(file.parent().map(Path::to_path_buf).unwrap_or_default())
}

fn launch(
    cluster: &Cluster,
    description: &Description,
    node: &PlacedNode<'_>,
    base_dir: &Path,
) -> anyhow::Result<Launch> {
    let group = node.group;
    // With a path in the description, PATH is not searched, where another version could be.
    let program = match (&group.program, &description.programs) {
        (Some(program), _) => base_dir.join(program),
        (None, Some(directory)) => base_dir.join(directory).join(group.service.program()),
        (None, None) => cluster.installed(group.service)?,
    };
    anyhow::ensure!(
        program.is_file(),
        "cannot find {}, the program of {}; correct `program` or `programs` in the description",
        program.display(),
        node.record.name()
    );
    Ok(Launch {
        program,
        wrapper: group.wrapper.clone(),
        flags: group.flags.clone(),
        environment: group.environment.clone(),
        working_dir: Some(base_dir.to_path_buf()),
    })
}

fn print(
    cluster: &Cluster,
    running: &[RunningNode],
    tokens: &Tokens,
    output: Output,
) -> anyhow::Result<()> {
    if output == Output::Json {
        let processes: Vec<Value> =
            running.iter().map(|node| node.record.describe(Some(node.pid))).collect();
        let document =
            json!({ "data": cluster.data, "processes": processes, "tokens": tokens.secrets() });
        return output.json(&document);
    }
    say!("");
    for RunningNode { record, .. } in running {
        say!("  {:<14} {}", record.name(), record.url);
        for (setting, address) in &record.addresses {
            if !layout::STANDARD_LISTENERS.contains(&setting.as_str()) {
                say!("    {setting:<20} {address}");
            }
        }
    }
    say!("");
    for name in tokens.secrets().keys() {
        say!("  token   {}", tokens.secret_file(name).display());
    }
    say!("  logs    {}", cluster.data.join("log").display());
    say!("  stop    quartet down --data {}", cluster.data.display());
    Ok(())
}
