//! The options of `restore` that describe a new cluster with several brokers.

use std::collections::BTreeMap;

use messaging::catalog::{MAX_BROKER_TEXT, MAX_BROKERS};

#[derive(Debug, clap::Args)]
pub(super) struct ClusterOptions {
    /// Name of this broker in the new cluster
    #[arg(long, value_name = "NAME", requires = "initial_cluster")]
    name: Option<String>,
    /// Names and peer URLs of all brokers of the new cluster, such as
    /// b1=http://10.0.0.1:7071,b2=http://10.0.0.2:7071. Run the command on each broker with the same
    /// data and options, except --name and --data-dir. Default: a cluster with one broker
    #[arg(long, value_name = "LIST", requires = "name", conflicts_with = "extract")]
    initial_cluster: Option<String>,
    /// Token that all brokers of --initial-cluster must share in order to form the cluster
    #[arg(long, value_name = "TOKEN", requires = "initial_cluster")]
    initial_cluster_token: Option<String>,
}

/// The initial members of a new cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InitialCluster {
    /// The name of this broker.
    pub(super) name: String,
    /// The peer URL of each broker, by name.
    pub(super) peers: BTreeMap<String, String>,
    pub(super) token: String,
}

impl ClusterOptions {
    /// Returns `None` for a single broker. The error is the reason why the list is invalid.
    pub(super) fn parse(&self) -> Result<Option<InitialCluster>, String> {
        let (Some(name), Some(list)) = (&self.name, &self.initial_cluster) else { return Ok(None) };
        let name = name.trim().to_owned();
        let cluster =
            raft_node::Cluster { initial_peers: parse_peers(list)?, ..Default::default() };
        if !cluster.initial_peers.contains_key(&name) {
            return Err(format!("it must include this broker, {name:?}"));
        }
        cluster.validate(&name).map_err(|reason| reason.replace("cluster.initial_peers: ", ""))?;
        let token = self.initial_cluster_token.as_deref().unwrap_or_default().trim().to_owned();
        Ok(Some(InitialCluster { name, peers: cluster.initial_peers, token }))
    }
}

fn parse_peers(list: &str) -> Result<BTreeMap<String, String>, String> {
    let mut peers = BTreeMap::new();
    let members = list.trim_start_matches('\u{feff}').split([',', '\n']).map(str::trim);
    for member in members.filter(|member| !member.is_empty()) {
        let (name, url) = member.split_once('=').unwrap_or_default();
        let name = name.trim();
        let url = url.trim().trim_end_matches('/').to_ascii_lowercase();
        if name.is_empty() {
            return Err(format!("{member:?} must have the form NAME=URL"));
        }
        if name.len().max(url.len()) > MAX_BROKER_TEXT {
            return Err(format!("a name or URL must be at most {MAX_BROKER_TEXT} bytes long"));
        }
        if peers.insert(name.to_owned(), url).is_some() {
            return Err(format!("it lists {name:?} twice"));
        }
    }
    if peers.len() > MAX_BROKERS {
        return Err(format!("a cluster has at most {MAX_BROKERS} brokers"));
    }
    Ok(peers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Result<Option<InitialCluster>, String> {
        let name = Some("a".to_owned());
        ClusterOptions { name, initial_cluster: Some(list.to_owned()), initial_cluster_token: None }
            .parse()
    }

    #[test]
    fn order_spaces_and_case_of_urls_do_not_matter() {
        let clean = parse("a=http://h:1,b=http://h:2").unwrap();
        assert_eq!(parse("b = HTTP://H:2/ ,\r\na=http://h:1,\n").unwrap(), clean);
    }

    #[test]
    fn invalid_list_is_rejected() {
        for (list, expected) in [
            ("", "must include this broker"),
            ("b=http://h:1", "must include this broker"),
            ("http://h:1", "NAME=URL"),
            ("a=http://h", "with a port"),
            ("a=http://h:1,a=http://h:2", "twice"),
            ("a=http://h:1,b=http://h:1", "same address"),
        ] {
            let error = parse(list).unwrap_err();
            assert!(error.contains(expected), "{list}: {error}");
        }
    }
}
