//! The nodes that the gateway expects to exist.
//!
//! A dead node loses its registration, and a service that is entirely down cannot list its members.
//! The roster therefore remembers every node from registrations and memberships, in `nodes.json`.
//! It drops a node when the leader of the node's cluster does not list it as a member.
//!
//! Gateways have no membership. One that stops normally deregisters first and is dropped. One that
//! stopped responding while it was registered has crashed, and stays for an hour.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::gateway::UpstreamList;
use api::replica::Role;
use diagnosis::{NodeReport, Nodes, SERVICES, Target};
use mutex::Mutex;
use serde::{Deserialize, Serialize};

use crate::state_file::store;

const FILE_VERSION: u32 = 1;
/// Maximum number of remembered nodes.
const MAX_NODES: usize = 1_000;
/// Maximum length of a remembered name or URL.
const MAX_FIELD_BYTES: usize = 512;
/// Time for which a crashed gateway is remembered. Its replacement often has another name.
const CRASHED_GATEWAY_MS: u64 = 3_600_000;

/// A remembered node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RosterEntry {
    pub(super) service: String,
    pub(super) name: String,
    /// Empty if the node is known only by name.
    pub(super) url: String,
    /// Replication group of a replica node.
    pub(super) group: Option<String>,
    /// Unix time since which a gateway has not responded.
    failing_since_ms: Option<u64>,
}

impl RosterEntry {
    pub(super) fn is(&self, target: &Target) -> bool {
        self.service == target.service && target.name.as_ref() == Some(&self.name)
    }
}

#[derive(Serialize, Deserialize)]
struct RosterFile {
    version: u32,
    nodes: Vec<RosterEntry>,
}

/// A handle to the roster. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Roster {
    entries: Arc<Mutex<Vec<RosterEntry>>>,
    file: Option<PathBuf>,
}

impl Roster {
    /// Loads the roster from `directory`. With an empty path, the roster is not stored.
    pub(super) fn open(directory: &Path) -> Self {
        let file = (!directory.as_os_str().is_empty()).then(|| directory.join("nodes.json"));
        let nodes = file.as_deref().and_then(read_nodes);
        Self { entries: Arc::new(Mutex::new(nodes.unwrap_or_default())), file }
    }

    pub(super) fn entries(&self) -> Vec<RosterEntry> {
        self.entries.lock().clone()
    }

    /// Writes the roster if it differs from `saved`, and updates `saved`.
    pub(super) async fn save(&self, saved: &mut Vec<RosterEntry>) {
        let nodes = self.entries();
        let Some(file) = &self.file else { return };
        if nodes == *saved {
            return;
        }
        saved.clone_from(&nodes);
        let text = serde_json::to_vec(&RosterFile { version: FILE_VERSION, nodes });
        store(file, text.expect("the roster serializes to JSON")).await;
    }

    pub(super) fn forget(&self, service: &str, name: &str) {
        self.entries.lock().retain(|entry| entry.service != service || entry.name != name);
    }

    /// Remembers the registered nodes, and returns all endpoints and all remembered nodes.
    pub(super) fn targets(&self, upstreams: &UpstreamList, now_ms: u64) -> Vec<Target> {
        let mut targets = Target::of_upstreams(upstreams);
        let mut entries = self.entries.lock();
        for target in targets.iter_mut().filter(|target| !target.is_conflicting()) {
            remember_endpoint(&mut entries, target);
            // A static endpoint has no name of its own, but an earlier report may have named its URL.
            let is_same_node =
                |entry: &&RosterEntry| entry.service == target.service && entry.url == target.url;
            if target.name.is_none()
                && let Some(entry) = entries.iter().find(is_same_node)
            {
                target.name = Some(entry.name.clone());
            }
        }
        let is_endpoint = |entry: &RosterEntry| targets.iter().any(|target| entry.is(target));
        entries.retain(|entry| {
            let is_recent = |since: u64| now_ms.saturating_sub(since) < CRASHED_GATEWAY_MS;
            entry.service != "gateway"
                || is_endpoint(entry)
                || entry.failing_since_ms.is_some_and(is_recent)
        });
        let missing = entries.iter().filter(|entry| !entry.url.is_empty() && !is_endpoint(entry));
        let missing: Vec<Target> = missing
            .filter_map(|entry| {
                let service = SERVICES.into_iter().find(|service| *service == entry.service)?;
                let url = entry.url.clone();
                let name = Some(entry.name.clone());
                Some(Target { service, url, name, endpoint: None })
            })
            .collect();
        targets.extend(missing);
        targets
    }

    /// Records the result of a liveness probe of a gateway.
    pub(super) fn record_probe(&self, gateway: &Target, responded: bool, now_ms: u64) {
        if let Some(entry) = self.entries.lock().iter_mut().find(|entry| entry.is(gateway)) {
            if responded {
                entry.failing_since_ms = None;
            } else {
                entry.failing_since_ms.get_or_insert(now_ms);
            }
        }
    }

    /// Adds the members that the nodes report, and drops the nodes that were removed.
    pub(super) fn reconcile(&self, nodes: &Nodes) {
        let mut entries = self.entries.lock();
        let endpoints: Vec<&NodeReport> =
            nodes.served().filter(|report| report.target.endpoint.is_some()).collect();
        for Membership { service, group, members } in memberships(nodes) {
            entries.retain(|entry| {
                entry.service != service
                    || entry.group.as_deref() != group
                    || members.contains_key(entry.name.as_str())
                    || endpoints.iter().any(|report| entry.is(&report.target))
            });
            for (name, url) in members {
                if let Some(entry) = remember(&mut entries, service, name, url) {
                    entry.group = group.map(str::to_owned);
                }
            }
        }
        // The gateway's URL of a node takes precedence over the one that the node advertises.
        for report in endpoints {
            let entry = remember_endpoint(&mut entries, &report.target);
            if let Some(entry) = entry
                && let Some(status) = report.replica()
            {
                entry.group = Some(status.group.clone());
            }
        }
    }
}

/// Returns `None` if the file is missing or unusable.
fn read_nodes(file: &Path) -> Option<Vec<RosterEntry>> {
    let text = std::fs::read(file).ok()?;
    match serde_json::from_slice::<RosterFile>(&text) {
        Ok(stored) if stored.version == FILE_VERSION => Some(stored.nodes),
        _ => {
            tracing::warn!(?file, "cannot read the list of known nodes; starting a new one");
            None
        }
    }
}

fn remember_endpoint<'a>(
    entries: &'a mut Vec<RosterEntry>,
    target: &Target,
) -> Option<&'a mut RosterEntry> {
    let name = target.name.as_ref()?;
    // A node that took over the URL of another has replaced it.
    entries.retain(|entry| {
        entry.service != target.service || entry.url != target.url || entry.name == *name
    });
    remember(entries, target.service, name, &target.url)
}

fn remember<'a>(
    entries: &'a mut Vec<RosterEntry>,
    service: &str,
    name: &str,
    url: &str,
) -> Option<&'a mut RosterEntry> {
    if name.is_empty() || name.len().max(url.len()) > MAX_FIELD_BYTES {
        return None;
    }
    let existing = entries.iter().position(|entry| entry.service == service && entry.name == name);
    let index = match existing {
        Some(index) => index,
        None if entries.len() >= MAX_NODES => return None,
        None => {
            entries.push(RosterEntry {
                service: service.to_owned(),
                name: name.to_owned(),
                ..RosterEntry::default()
            });
            entries.len() - 1
        }
    };
    let entry = &mut entries[index];
    if !url.is_empty() {
        url.clone_into(&mut entry.url);
    }
    Some(entry)
}

/// The complete member list of a cluster or replication group.
struct Membership<'a> {
    service: &'static str,
    group: Option<&'a str>,
    /// URLs by name.
    members: BTreeMap<&'a str, &'a str>,
}

/// Uses only clusters that have a leader: a node that is starting may know few members or none.
fn memberships(nodes: &Nodes) -> Vec<Membership<'_>> {
    let mut all = Vec::new();
    if let Some(cluster) = nodes.coordinator().filter(|cluster| cluster.leader.is_some()) {
        let members =
            cluster.members.iter().map(|member| (&*member.name, &*member.client_url)).collect();
        all.push(Membership { service: "coordinator", group: None, members });
    }
    if let Some(cluster) = nodes.broker().filter(|cluster| cluster.leader.is_some()) {
        let members =
            cluster.brokers.iter().map(|broker| (&*broker.name, &*broker.client_url)).collect();
        all.push(Membership { service: "broker", group: None, members });
    }
    for primary in
        nodes.served().filter_map(NodeReport::replica).filter(|status| status.role == Role::Primary)
    {
        let names = primary.replicas.iter().map(|replica| &*replica.node).chain([&*primary.node]);
        let members = names.map(|name| (name, "")).collect();
        all.push(Membership { service: "replica", group: Some(&primary.group), members });
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn gateways(names: &[&str]) -> UpstreamList {
        let endpoint = |name: &&str| {
            json!({ "endpoint": format!("http://{name}"), "instance": name, "source": "discovered", "health": "healthy",
                "breaker": "closed", "in_flight": 0, "requests": 0, "failures": 0,
                "pool": { "open": 0, "idle": 0, "max": 1, "waiting": 0 } })
        };
        let endpoints: Vec<_> = names.iter().map(endpoint).collect();
        let upstream = json!({ "service": "gateway", "budget_left": 0, "endpoints": endpoints });
        serde_json::from_value(json!({ "upstreams": [upstream] })).unwrap()
    }

    fn names(targets: Vec<Target>) -> Vec<String> {
        targets.into_iter().filter_map(|target| target.name).collect()
    }

    #[test]
    fn crashed_gateway_stays_one_hour_and_stopped_gateway_is_dropped() {
        let roster = Roster::default();
        let registered = roster.targets(&gateways(&["crashed", "stopped"]), 0);
        roster.record_probe(&registered[0], false, 0);
        roster.record_probe(&registered[1], true, 0);
        assert_eq!(names(roster.targets(&gateways(&[]), 1_000)), ["crashed"]);
        assert!(roster.targets(&gateways(&[]), CRASHED_GATEWAY_MS).is_empty());
    }

    #[test]
    fn version_1_file_opens() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/roster-v1");
        let roster = Roster::open(&fixture);
        assert_eq!(roster.entries()[1].group.as_deref(), Some("main"));
        assert_eq!(
            names(roster.targets(&gateways(&[]), 1_000)),
            ["broker-1", "replica-1", "gateway-2"]
        );
    }
}
