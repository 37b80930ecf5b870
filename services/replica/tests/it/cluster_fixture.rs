//! Several nodes of one group, connected through relays that a test can pause and cut.

use std::collections::BTreeMap;
use std::path::PathBuf;

use api::replica::Position;
use chassis::clock::Clock;
use chassis::testing::{Options, Running};
use replica::{Config, Failover, Member, Role};
use serde_json::Value;
use tempfile::TempDir;
use testkit::{Link, Relay, VirtualTime, eventually};
use tokio::net::TcpListener;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::support::{self, BufferedResponse, http, send, send_expiring, send_until_ok};

/// The token of the fixture's status requests, for a test that enables authentication.
pub(crate) const ADMIN_TOKEN: &str = "admin";

/// The nodes of one group. The first is configured as the primary.
///
/// On a current-thread runtime the nodes run on [`VirtualTime`], so that a stalled machine expires
/// no lease and no peer request. Such a test can have only one group and cannot skew its clocks.
pub(crate) struct Cluster {
    dirs: Vec<TempDir>,
    members: usize,
    /// The source node of each non-member follower. Followers are numbered after the members.
    following: BTreeMap<usize, usize>,
    /// The nodes that the configuration of each later member lists.
    joiners: BTreeMap<usize, Vec<usize>>,
    /// Dedicated peer links by (from, to), which replace the shared relay of `to`.
    dedicated_links: BTreeMap<(usize, usize), Relay>,
    /// The wall clock of each node, which a test may skew.
    pub(crate) clocks: Vec<Clock>,
    virtual_clock: Option<Clock>,
    pub(crate) public: Vec<Relay>,
    pub(crate) peer: Vec<Relay>,
    pub(crate) nodes: Vec<Option<Running<Config>>>,
    change: Box<dyn Fn(&mut Config)>,
    /// The settings that `Config` has no field for, effective from the next start of a node.
    pub(crate) newer_settings: Value,
}

impl Cluster {
    /// Starts `count` nodes with settings changed by `change`, and waits until all are ready.
    pub(crate) async fn start(count: usize, change: impl Fn(&mut Config) + 'static) -> Self {
        let mut cluster = Self::prepare(count, change).await;
        cluster.launch().await;
        cluster
    }

    /// Starts a group with manual failover, and returns it with the index of its primary.
    pub(crate) async fn elected(count: usize) -> (Self, usize) {
        let cluster = Self::start(count, |config| config.replication.failover = Failover::Manual);
        let cluster = cluster.await;
        let primary = cluster.primary().await;
        (cluster, primary)
    }

    /// Assigns addresses to `count` nodes without starting them, since other groups may need the
    /// addresses first.
    pub(crate) async fn prepare(count: usize, change: impl Fn(&mut Config) + 'static) -> Self {
        let is_current_thread = Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
        let mut cluster = Self {
            dirs: Vec::new(),
            members: count,
            following: BTreeMap::new(),
            joiners: BTreeMap::new(),
            dedicated_links: BTreeMap::new(),
            clocks: Vec::new(),
            virtual_clock: is_current_thread.then(virtual_clock),
            public: Vec::new(),
            peer: Vec::new(),
            nodes: Vec::new(),
            change: Box::new(change),
            newer_settings: serde_json::json!({}),
        };
        for _ in 0..count {
            cluster.add().await;
        }
        cluster
    }

    /// Starts all nodes, and waits until they are ready and have the same log. A ready member of a
    /// new group may still be catching up, and would not count in an election.
    pub(crate) async fn launch(&mut self) {
        for node in 0..self.members {
            self.run(node).await;
        }
        for node in 0..self.members {
            self.ready(node).await;
        }
        self.converged().await;
    }

    /// Returns the member list, as other groups configure it.
    pub(crate) fn members(&self) -> Vec<Member> {
        let member = |i: usize| Member {
            name: name(i),
            url: self.public[i].url.clone(),
            peer_url: self.peer[i].url.clone(),
        };
        (0..self.members).map(member).collect()
    }

    async fn add(&mut self) {
        self.dirs.push(tempfile::tempdir().expect("a temporary directory"));
        self.public.push(Relay::start(None).await);
        self.peer.push(Relay::start(None).await);
        self.clocks.push(self.virtual_clock.clone().unwrap_or_else(Clock::shifted));
        self.nodes.push(None);
    }

    /// Starts a non-member follower of `node`, and returns its index.
    pub(crate) async fn follow(&mut self, node: usize) -> usize {
        let follower = self.nodes.len();
        self.following.insert(follower, node);
        self.add().await;
        self.run(follower).await;
        self.ready(follower).await;
        follower
    }

    /// Assigns addresses to a node whose configuration lists only itself and `known`, and returns its
    /// index. The configurations of the other nodes stay as they are.
    pub(crate) async fn prepare_joiner(&mut self, known: &[usize]) -> usize {
        let joiner = self.nodes.len();
        self.joiners.insert(joiner, known.iter().copied().chain([joiner]).collect());
        self.add().await;
        joiner
    }

    /// Gives `from` a dedicated link to `to`, effective from its next start.
    pub(crate) async fn dedicate_link(&mut self, from: usize, to: usize, link: Link) {
        let relay = Relay::start(None).await;
        relay.set(link);
        relay.point_to(self.nodes[to].as_ref().map(|node| node.peer_url.as_str()));
        self.dedicated_links.insert((from, to), relay);
    }

    /// Sets the state of all dedicated links of `from`.
    pub(crate) fn set_dedicated_links(&self, from: usize, link: Link) {
        let own = self.dedicated_links.iter().filter(|((node, _), _)| *node == from);
        for (_, relay) in own {
            relay.set(link);
        }
    }

    pub(crate) fn config(&self, node: usize) -> Config {
        let mut config = support::config(&self.dir(node));
        config.base.node = name(node);
        config.replication.role = if node == 0 { Role::Primary } else { Role::Replica };
        let member = |i: usize| Member {
            name: name(i),
            url: self.public[i].url.clone(),
            peer_url: self.dedicated_links.get(&(node, i)).unwrap_or(&self.peer[i]).url.clone(),
        };
        let followed = self.following.get(&node).copied();
        // A follower of a follower needs its source in the member list.
        let listed = (0..self.members).chain(followed.filter(|node| self.members <= *node));
        let listed: Vec<_> = self.joiners.get(&node).cloned().unwrap_or_else(|| listed.collect());
        config.replication.members = listed.into_iter().map(member).collect();
        config.replication.follow = followed.map(name).unwrap_or_default();
        (self.change)(&mut config);
        config
    }

    pub(crate) fn dir(&self, node: usize) -> PathBuf {
        self.dirs[node].path().join("data")
    }

    /// Starts a node that is not running.
    pub(crate) async fn run(&mut self, node: usize) {
        self.run_with(node, |_| ()).await.expect("the node starts");
    }

    /// Starts a node with settings that `change` modifies for this start only.
    pub(crate) async fn run_with(
        &mut self,
        node: usize,
        change: impl FnOnce(&mut Config),
    ) -> Result<(), chassis::StartError> {
        let mut config = self.config(node);
        change(&mut config);
        let mut options = Options::of::<Config>();
        options.extensions = options.extensions.with_service(&self.newer_settings);
        self.start_node(node, config, options).await
    }

    /// Starts a node with `force_new_cluster`.
    pub(crate) async fn run_forced(&mut self, node: usize) -> Result<(), chassis::StartError> {
        let mut options = Options::of::<Config>();
        options.extensions.force_new_cluster = true;
        self.start_node(node, self.config(node), options).await
    }

    /// Starts a node that scrubs its files every second.
    pub(crate) async fn run_scrubbing(&mut self, node: usize) {
        let mut options = Options::of::<Config>();
        let settings = serde_json::json!({ "scrub": { "interval_seconds": 1 } });
        options.extensions = options.extensions.with_service(&settings);
        self.start_node(node, self.config(node), options).await.expect("the node starts");
    }

    pub(crate) async fn start_node(
        &mut self,
        node: usize,
        config: Config,
        mut options: Options,
    ) -> Result<(), chassis::StartError> {
        options.clock = self.clocks[node].clone();
        let running = chassis::testing::start_with(config, options, replica::start).await?;
        self.public[node].point_to(Some(&running.url));
        self.peer[node].point_to(Some(&running.peer_url));
        for (_, relay) in self.dedicated_links.iter().filter(|((_, to), _)| *to == node) {
            relay.point_to(Some(&running.peer_url));
        }
        self.nodes[node] = Some(running);
        Ok(())
    }

    /// Stops a node without draining. No relay keeps its ports, which another test may get next.
    pub(crate) async fn kill(&mut self, node: usize) {
        self.public[node].point_to(None);
        self.peer[node].point_to(None);
        for (_, relay) in self.dedicated_links.iter().filter(|((_, to), _)| *to == node) {
            relay.point_to(None);
        }
        self.nodes[node].take().expect("the process runs").abort().await;
    }

    /// Simulates a lost machine: until the returned listener is dropped, peer connections hang
    /// instead of being refused.
    pub(crate) async fn black_hole(&mut self, node: usize) -> TcpListener {
        let black_hole = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        self.kill(node).await;
        self.peer[node]
            .point_to(Some(&black_hole.local_addr().expect("the listener is bound").to_string()));
        black_hole
    }

    /// Sets the state of both the peer link and the public link to a node.
    pub(crate) fn link(&self, node: usize, link: Link) {
        self.peer[node].set(link);
        self.public[node].set(link);
    }

    pub(crate) fn url(&self, node: usize, path: &str) -> String {
        format!("{}{path}", self.nodes[node].as_ref().expect("the process runs").url)
    }

    pub(crate) async fn put(&self, node: usize, key: &str, value: &str) -> BufferedResponse {
        let url = self.url(node, &format!("/v1/kv/{key}"));
        send(http().put(url).body(value.to_owned())).await
    }

    /// Reads the node's own state, unless `key` has a query.
    pub(crate) async fn get(&self, node: usize, key: &str) -> BufferedResponse {
        let query = if key.contains('?') { "" } else { "?consistency=eventual" };
        send(http().get(self.url(node, &format!("/v1/kv/{key}{query}")))).await
    }

    pub(crate) async fn status(&self, node: usize) -> Value {
        send(http().get(self.url(node, "/v1/replication")).bearer_auth(ADMIN_TOKEN)).await.json()
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].is_some())
    }

    /// Waits until exactly one running node is a primary, and returns its index.
    pub(crate) async fn primary(&self) -> usize {
        eventually("there is one primary", async || {
            let mut primaries = Vec::new();
            for node in self.running() {
                if self.status(node).await["role"] == "primary" {
                    primaries.push(node);
                }
            }
            primaries.pop().filter(|_| primaries.is_empty())
        })
        .await
    }

    /// Promotes a node, retrying until that succeeds.
    pub(crate) async fn promote(&self, node: usize) {
        send_until_ok(http().post(self.url(node, "/v1/replication/promote"))).await;
    }

    /// Waits until the node reports `text` as its fault and as the reason why it is not ready.
    pub(crate) async fn faulted(&self, node: usize, text: &str) {
        eventually(text, async || {
            let fault = self.status(node).await["fault"].clone();
            let ready = send(http().get(self.url(node, "/readyz?verbose"))).await;
            let is_reported = fault.as_str().is_some_and(|fault| fault.contains(text))
                && ready.status == 503
                && ready.text().contains(text);
            is_reported.then_some(()).ok_or_else(|| format!("{fault}; {}", ready.text()))
        })
        .await;
    }

    pub(crate) async fn ready(&self, node: usize) {
        eventually("the node is ready", async || {
            let ready = send(http().get(self.url(node, "/readyz"))).await;
            ready.status.is_success()
        })
        .await;
    }

    /// Waits until every running node has applied the newest log, and compares digests.
    pub(crate) async fn converged(&self) {
        let digests = eventually("all nodes have applied the log", async || self.digests().await);
        let digests = digests.await;
        assert!(digests.windows(2).all(|pair| pair[0] == pair[1]), "{digests:?}");
    }

    /// Returns each running node's digest and history hash at the end of the newest log.
    async fn digests(&self) -> Result<Vec<(Value, Value)>, String> {
        let mut ends: Vec<Position> = Vec::new();
        for node in self.running() {
            ends.push(serde_json::from_value(self.status(node).await["last"].take()).unwrap());
        }
        let path = format!("/v1/digest?at={}", ends.iter().max().expect("a node is running"));
        let mut digests = Vec::new();
        for node in self.running() {
            let response =
                send_expiring(http().get(self.url(node, &path)).bearer_auth(ADMIN_TOKEN)).await;
            if response.status != 200 {
                return Err(format!("{}: {}", name(node), response.text()));
            }
            let mut digest = response.json();
            digests.push((digest["digest"].take(), digest["history"].take()));
        }
        Ok(digests)
    }
}

pub(crate) fn name(node: usize) -> String {
    format!("replica-{}", node + 1)
}

/// Enables virtual time, and returns a clock that follows it.
fn virtual_clock() -> Clock {
    let clock = Clock::manual(Clock::system().unix_ms());
    let observed = clock.clone();
    VirtualTime::observe(move |step| observed.advance(step));
    clock.advance(tokio::time::Instant::now().into_std() - clock.now());
    clock
}
