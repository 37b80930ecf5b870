//! Builds the command line and the configuration file for starting a member that was just added.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use api::coordinator::{Member, MemberStart};
use erased::InsertEach as _;
use raft_node::MemberList;

/// Placeholder for a name that the operator must choose.
const NAME: &str = "NAME";

pub(super) fn instructions(member: &Member, list: &MemberList) -> MemberStart {
    let name = if member.name.is_empty() { NAME } else { &member.name };
    let others = list.members.iter().filter(|other| other.node.to_string() != member.id);
    let others = others.filter(|other| !other.info.is_awaited && !other.info.peer_url.is_empty());
    let mut peers: BTreeMap<&str, &str> =
        others.map(|other| (other.info.name.as_str(), other.info.peer_url.as_str())).insert_each();
    peers.insert(name, &member.peer_url);
    let peer_listen = authority(&member.peer_url);
    MemberStart {
        command: command(name, peer_listen, &peers),
        config: config(name, peer_listen, &peers),
    }
}

/// Returns the host and port of the peer URL, which is usually also the listen address.
fn authority(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/')
}

fn command(name: &str, peer_listen: &str, peers: &BTreeMap<&str, &str>) -> String {
    let peers = serde_json::json!(peers);
    format!(
        "quartet-coordinator --node {name} --data-dir ./data/{name} --peer-listen {peer_listen} \
         --listen 127.0.0.1:PORT --set cluster.initial_state=existing \
         --set 'cluster.initial_peers={peers}'"
    )
}

fn config(name: &str, peer_listen: &str, peers: &BTreeMap<&str, &str>) -> String {
    let mut text = format!(
        "node = {name:?}\ndata_dir = \"./data/{name}\"\nlisten = \"127.0.0.1:PORT\"\n\
         peer_listen = {peer_listen:?}\n\n[cluster]\ninitial_state = \"existing\"\n\n\
         [cluster.initial_peers]\n"
    );
    for (name, url) in peers {
        let _ = writeln!(text, "{name:?} = {url:?}");
    }
    text
}
