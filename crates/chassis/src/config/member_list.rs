//! The member list of a service, in a form that all services share.

/// The configured members of a node's cluster. This item is internal to Quartet.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
#[non_exhaustive]
pub struct MemberList {
    /// The name of the setting.
    pub key: &'static str,
    /// The peer URLs of all members.
    pub peer_urls: Vec<String>,
    /// This node's entry in `peer_urls`.
    pub own_peer_url: Option<String>,
    /// This node's client URL, if the list has one.
    pub own_client_url: Option<String>,
    /// A node with data uses its stored membership instead of the list.
    pub is_initial: bool,
    /// The node serves nothing until it has reached other members.
    pub needs_quorum: bool,
}

impl MemberList {
    /// Describes the initial members of a Raft cluster.
    #[must_use]
    pub fn initial(key: &'static str, peer_urls: &[&str], own_peer_url: Option<&str>) -> Self {
        Self {
            key,
            peer_urls: peer_urls.iter().map(|url| (*url).to_owned()).collect(),
            own_peer_url: own_peer_url.map(str::to_owned),
            own_client_url: None,
            is_initial: true,
            needs_quorum: true,
        }
    }
}
