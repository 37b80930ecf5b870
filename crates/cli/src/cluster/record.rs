//! The record that `quartet up` keeps of each node, in `DIR/run/<name>.json`.
//!
//! The records let `status`, `down` and `quartet node` find nodes whose names and ports come from a
//! cluster description.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;

use anyhow::{Context, bail};
use erased::SortErased as _;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::files::NodeFiles;
use super::{Cluster, Node, Service, process};

/// The source of a node's name and ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Origin {
    /// The flags of `quartet up`, which select standard names and ports.
    Flags,
    /// The cluster description of `quartet up --file`.
    Description,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    /// Follows from the location of the record.
    #[serde(skip)]
    pub(crate) files: NodeFiles,
    pub(crate) service: Service,
    pub(crate) origin: Origin,
    /// The base URL of the client API.
    pub(crate) url: String,
    /// The base URL of the listener that serves `/readyz`.
    pub(crate) probe_url: String,
    /// The `host:port` of each listener, by the name of its setting.
    pub(crate) addresses: BTreeMap<String, String>,
    /// The ID of the process that the node must not outlive.
    pub(crate) owner: Option<i32>,
}

impl NodeRecord {
    /// Describes a node that has a standard name and standard ports, and no owner.
    pub(crate) fn standard(cluster: &Cluster, node: Node) -> Self {
        let addresses = [
            ("listen".to_owned(), format!("127.0.0.1:{}", cluster.port(node))),
            ("peer_listen".to_owned(), format!("127.0.0.1:{}", cluster.peer_port(node))),
        ];
        Self {
            files: cluster.files(node),
            service: node.service,
            origin: Origin::Flags,
            url: cluster.url(node),
            probe_url: cluster.url(node),
            addresses: addresses.into(),
            owner: None,
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.files.name
    }

    pub(crate) fn save(&self) -> anyhow::Result<()> {
        process::replace(&self.files.record(), &serde_json::to_string_pretty(self)?)
    }

    /// Returns `None` if the node has no record.
    pub(crate) fn load(files: NodeFiles) -> anyhow::Result<Option<Self>> {
        let path = files.record();
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => bail!("cannot read {}: {error}", path.display()),
        };
        let record: Self = serde_json::from_str(&text)
            .with_context(|| format!("{} is not a valid node record", path.display()))?;
        Ok(Some(Self { files, ..record }))
    }

    /// Returns the records of a cluster in startup order. Fails if one is unreadable.
    pub(crate) fn load_all(cluster: &Cluster) -> anyhow::Result<Vec<Self>> {
        let (records, error) = Self::load_readable(cluster);
        error.map_or(Ok(records), Err)
    }

    /// Returns the readable records in startup order, and the error of the first other one.
    pub(crate) fn load_readable(cluster: &Cluster) -> (Vec<Self>, Option<anyhow::Error>) {
        let Ok(entries) = fs::read_dir(cluster.data.join("run")) else { return (Vec::new(), None) };
        let mut first_error = None;
        let mut records = Vec::new();
        for entry in entries.flatten() {
            let file_name = entry.file_name();
            let name = file_name.to_str().and_then(|file_name| file_name.strip_suffix(".json"));
            let Some(name) = name.filter(|name| is_plain_name(name)) else { continue };
            match Self::load(NodeFiles::new(&cluster.data, name)) {
                Ok(Some(record)) => records.push(record),
                Ok(None) => {}
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        records.sort_erased_by_key(|record| (record.service, record.name().to_owned()));
        (records, first_error)
    }

    /// Returns the record of the node that the user has named.
    pub(crate) fn find(cluster: &Cluster, name: &str) -> anyhow::Result<Self> {
        let (records, error) = Self::load_readable(cluster);
        if let Some(record) = records.iter().find(|record| record.name() == name) {
            return Ok(record.clone());
        }
        if let Some(error) = error {
            return Err(error);
        }
        let directory = cluster.data.display();
        if records.is_empty() {
            bail!(
                "no nodes found in {directory}; run `quartet up`, or pass the cluster's directory \
                 with --data"
            );
        }
        let names: Vec<&str> = records.iter().map(Self::name).collect();
        bail!("the cluster in {directory} has no node `{name}`; use one of {}", names.join(", "))
    }

    /// Returns the machine-readable description of the node, which runs as `pid`.
    pub(crate) fn describe(&self, pid: Option<Pid>) -> Value {
        let mut description = json!({
            "name": self.name(),
            "service": self.service,
            "url": self.url,
            "addresses": self.addresses,
            "pid": pid.map(|pid| pid.as_raw_nonzero().get()),
            "log": self.files.log(),
            "data_dir": self.files.data_dir(),
        });
        // Only a node with an owner has a monitor, which writes this file.
        if let Some(pid) = pid
            && self.owner.is_some()
        {
            description["exit_file"] = json!(self.files.exit_status(pid));
        }
        description
    }
}

/// Returns true if `name` is safe as a file name and as a key in a configuration file.
pub(crate) fn is_plain_name(name: &str) -> bool {
    const MAX_BYTES: usize = 64;
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
    name.len() <= MAX_BYTES
        && name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
}
