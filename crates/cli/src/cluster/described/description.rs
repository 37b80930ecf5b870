//! The format of a cluster description, in TOML or JSON, and its validation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use api::auth::latest::TokenRole;
use serde::Deserialize;

use super::layout::STANDARD_LISTENERS;
use crate::cluster::Service;
use crate::cluster::files::SHARED_DIRECTORIES;
use crate::cluster::record::is_plain_name;

const MAX_DESCRIPTION_BYTES: u64 = 1 << 20;
/// Keeps a mistyped `count` from starting thousands of processes.
const MAX_NODES: usize = 64;
const NAME_RULE: &str =
    "use up to 64 letters, digits, `-` and `_`, starting with a letter or digit";
/// The name of the token with which the services call each other.
pub(super) const SERVICES_TOKEN: &str = "services";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Description {
    pub(super) nodes: Vec<NodeGroup>,
    /// The directory of the service programs.
    pub(super) programs: Option<PathBuf>,
    /// The tokens to create, by name. With any token, every node requires authentication.
    #[serde(default)]
    pub(super) tokens: BTreeMap<String, TokenGrant>,
    pub(super) tls: Option<TlsFiles>,
}

/// One entry of `nodes`: a number of nodes that differ only in their names and ports.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeGroup {
    pub(super) service: Service,
    #[serde(default = "one")]
    count: usize,
    name: Option<String>,
    #[serde(default = "loopback")]
    pub(super) host: IpAddr,
    /// Further settings that get a free port, such as `kafka.listen`.
    #[serde(default)]
    pub(super) listeners: Vec<String>,
    /// Overrides the generated settings.
    #[serde(default)]
    pub(super) settings: toml::Table,
    #[serde(default)]
    pub(super) flags: Vec<String>,
    #[serde(default)]
    pub(super) environment: BTreeMap<String, String>,
    /// A command that executes the service in its own process, such as `taskset`.
    #[serde(default)]
    pub(super) wrapper: Vec<String>,
    /// The executable, in place of the service's program in [`Description::programs`].
    pub(super) program: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenGrant {
    pub(super) roles: Vec<TokenRole>,
    #[serde(default)]
    pub(super) prefixes: Vec<String>,
}

/// The certificate of every client listener, and the CA with which the nodes verify it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TlsFiles {
    pub(super) certificate_file: String,
    pub(super) key_file: String,
    pub(super) ca_file: String,
}

/// One node of a group.
pub(super) struct NamedNode<'a> {
    pub(super) name: String,
    pub(super) group: &'a NodeGroup,
}

const fn one() -> usize {
    1
}

const fn loopback() -> IpAddr {
    IpAddr::V4(Ipv4Addr::LOCALHOST)
}

impl Description {
    /// Reads and validates a file, or stdin if the path is `-`.
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let is_stdin = path == Path::new("-");
        let source = if is_stdin { "stdin".to_owned() } else { path.display().to_string() };
        let bytes = if is_stdin {
            read_limited(std::io::stdin())
        } else {
            File::open(path).and_then(read_limited)
        };
        let bytes = bytes.with_context(|| format!("cannot read {source}"))?;
        Self::parse(&bytes).with_context(|| format!("{source} is not a valid cluster description"))
    }

    pub(super) fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        ensure!(bytes.len() as u64 <= MAX_DESCRIPTION_BYTES, "it is larger than 1 MiB");
        let text = str::from_utf8(bytes).context("it must be saved as UTF-8")?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        // No TOML document starts with a brace.
        let description: Self = if text.trim_start().starts_with('{') {
            serde_json::from_str(text)?
        } else {
            toml::from_str(text)?
        };
        description.validate()?;
        Ok(description)
    }

    /// Returns every node. By default, a node is named after its service and its position among
    /// the nodes of that service.
    pub(super) fn named_nodes(&self) -> Vec<NamedNode<'_>> {
        let mut nodes: Vec<NamedNode<'_>> = Vec::new();
        for group in &self.nodes {
            for _ in 0..group.count {
                let earlier = nodes.iter().filter(|node| node.group.service == group.service);
                let default_name = format!("{}-{}", group.service.name(), earlier.count() + 1);
                nodes.push(NamedNode { name: group.name.clone().unwrap_or(default_name), group });
            }
        }
        nodes
    }

    fn validate(&self) -> anyhow::Result<()> {
        ensure!(!self.nodes.is_empty(), "`nodes` is empty; describe at least one node");
        for (index, group) in self.nodes.iter().enumerate() {
            group.validate().with_context(|| format!("entry {} of `nodes`", index + 1))?;
        }
        let total: usize = self.nodes.iter().map(|group| group.count).sum();
        ensure!(total <= MAX_NODES, "it has {total} nodes, but the limit is {MAX_NODES}");
        let mut names = BTreeSet::new();
        for NamedNode { name, .. } in self.named_nodes() {
            ensure!(names.insert(name.clone()), "two nodes have the name `{name}`");
        }
        for (name, grant) in &self.tokens {
            grant.validate(name).with_context(|| format!("token `{name}`"))?;
        }
        Ok(())
    }
}

impl NodeGroup {
    fn validate(&self) -> anyhow::Result<()> {
        let count = self.count;
        ensure!((1..=MAX_NODES).contains(&count), "`count` must be 1 to {MAX_NODES}, not {count}");
        if let Some(name) = &self.name {
            ensure!(count == 1, "`name` names one node, but `count` is {count}");
            ensure!(is_plain_name(name), "`{name}` is not a valid name; {NAME_RULE}");
            ensure!(
                !SHARED_DIRECTORIES.contains(&name.as_str()),
                "the name `{name}` is reserved for a directory of the cluster"
            );
        }
        for listener in &self.listeners {
            let is_setting = listener.split('.').all(is_plain_name) && listener.ends_with("listen");
            ensure!(
                is_setting,
                "`{listener}` in `listeners` is not the setting of a listener, such as `kafka.listen`"
            );
            ensure!(
                !STANDARD_LISTENERS.contains(&listener.as_str()),
                "remove `{listener}` from `listeners`, because every node has that listener"
            );
        }
        for key in ["node", "data_dir"] {
            ensure!(
                !self.settings.contains_key(key),
                "remove `{key}` from `settings`, because it follows from the node's `name`"
            );
        }
        for key in STANDARD_LISTENERS {
            let Some(address) = self.settings.get(key) else { continue };
            ensure!(count == 1, "{count} nodes cannot share the address in `settings.{key}`");
            ensure!(
                address.as_str().is_some_and(has_host_and_port),
                "`settings.{key}` must be a host and a port other than 0, such as \
                 \"127.0.0.1:7070\"; omit it to get a free port"
            );
        }
        for variable in self.environment.keys() {
            ensure!(is_variable_name(variable), "`{variable}` is not an environment variable name");
        }
        Ok(())
    }
}

impl TokenGrant {
    fn validate(&self, name: &str) -> anyhow::Result<()> {
        ensure!(is_plain_name(name), "the name is not valid; {NAME_RULE}");
        ensure!(name != SERVICES_TOKEN, "the name is reserved for the services' own token");
        ensure!(
            !self.roles.is_empty(),
            "`roles` is empty; use observe, read, write, consume, admin or archive"
        );
        ensure!(self.prefixes.iter().all(|prefix| !prefix.is_empty()), "a prefix is empty");
        Ok(())
    }
}

/// Reads one byte more than the limit, so that the caller can detect a larger input.
fn read_limited(reader: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(MAX_DESCRIPTION_BYTES + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn has_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok_and(|port| port != 0)
}

fn is_variable_name(name: &str) -> bool {
    name.starts_with(|letter: char| !letter.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        let description = Description::parse(text.as_bytes()).unwrap();
        description.named_nodes().into_iter().map(|node| node.name).collect()
    }

    #[test]
    fn nodes_are_numbered_per_service_across_entries() {
        let text = r#"nodes = [
            { service = "broker", count = 2 },
            { service = "gateway", name = "edge" },
            { service = "broker" },
        ]"#;
        assert_eq!(names(text), ["broker-1", "broker-2", "edge", "broker-3"]);
    }

    #[test]
    fn json_and_toml_may_have_byte_order_mark_and_crlf() {
        let json = "\u{feff}\r\n{\"nodes\": [{\"service\": \"replica\"}]}\r\n";
        assert_eq!(names(json), ["replica-1"]);
        assert_eq!(names("\u{feff}[[nodes]]\r\nservice = \"replica\"\r\n"), ["replica-1"]);
    }

    #[test]
    fn invalid_description_error_names_the_fault() {
        let broker = |fields: &str| format!("[[nodes]]\nservice = 'broker'\n{fields}\n");
        let cases = [
            (String::new(), "missing field `nodes`"),
            ("nodes = []".to_owned(), "`nodes` is empty"),
            ("nodes = [{ service = 'kafka' }]".to_owned(), "unknown variant `kafka`"),
            (r#"{"nodes": [{"service": "broker", "size": 3}]}"#.to_owned(), "unknown field `size`"),
            (broker("cuont = 3"), "line 3"),
            (broker("count = 0"), "entry 1 of `nodes`: `count` must be 1 to 64, not 0"),
            (broker("count = 40").repeat(2), "it has 80 nodes"),
            (broker("count = 2\nname = 'b'"), "`name` names one node"),
            (broker("name = '../b'"), "`../b` is not a valid name"),
            (broker("name = 'log'"), "the name `log` is reserved"),
            (broker("name = 'broker-2'") + &broker(""), "two nodes have the name `broker-2`"),
            (broker("listeners = ['kafka']"), "such as `kafka.listen`"),
            (broker("listeners = ['listen']"), "every node has that listener"),
            (broker("settings.data_dir = 'b'"), "remove `data_dir`"),
            (broker("settings.listen = '127.0.0.1:0'"), "omit it to get a free port"),
            (broker("count = 2\nsettings.listen = '127.0.0.1:1'"), "2 nodes cannot share"),
            (broker("environment.'A B' = '1'"), "`A B` is not an environment variable name"),
            (broker("[tokens]\napp.roles = []"), "token `app`: `roles` is empty"),
            (broker("[tokens]\nservices.roles = ['read']"), "reserved"),
            (broker("[tls]\ncertificate_file = 'a'"), "missing field `key_file`"),
            (" ".repeat(2 << 20), "larger than 1 MiB"),
        ];
        for (text, expected) in cases {
            let error = format!("{:#}", Description::parse(text.as_bytes()).unwrap_err());
            assert!(error.contains(expected), "expected `{expected}` in: {error}");
        }
    }
}
