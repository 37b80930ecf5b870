//! Executes one step of a plan: the mistake, the check of its outcome, and the repair.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sim::Rng;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::outcome::{Observation, Observer, Outcome, failed_checks, tail};
use super::plan::{ConfigMistake, DirectoryMistake, Mistake, Prelude, Step, Timing};
use super::{Service, directory};
use crate::member::{Launch, Member, WAIT_TIMEOUT};
use crate::network::MEMBERS;

/// Time for which the leader stays down in [`Timing::WhileLeaderDown`]: about one election.
const LEADER_DOWNTIME: Duration = Duration::from_millis(700);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(super) struct Operator<'a, S> {
    service: &'a mut S,
    /// Copies of data directories, and directories that were moved aside.
    scratch: TempDir,
    /// For each node, the number of the last start after which it was seen to catch up.
    verified: [Option<u64>; MEMBERS],
}

/// The node that a mistake concerns.
#[derive(Clone, Copy)]
struct Victim {
    node: usize,
    /// Another node: the source of a wrong name or directory.
    peer: usize,
    /// True for the primary of a static group, without which no write succeeds.
    blocks_writes: bool,
    timing: Timing,
}

impl Victim {
    fn others(self) -> Vec<usize> {
        (0..MEMBERS).filter(|node| *node != self.node).collect()
    }
}

impl<'a, S: Service> Operator<'a, S> {
    /// Waits for a healthy cluster and keeps an early copy of each data directory.
    pub(super) async fn new(service: &'a mut S) -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let mut operator = Self { service, scratch, verified: [None; MEMBERS] };
        operator.await_healthy().await;
        for node in 0..MEMBERS {
            directory::copy_running(operator.member(node), &operator.early_copy(node)).await;
        }
        operator
    }

    /// Returns the step's entry in the summary.
    pub(super) async fn execute(&mut self, step: Step) -> String {
        let Step { prelude, mistake, on_leader, timing, mut rng } = step;
        let started = Instant::now();
        self.prelude(prelude, rng.index(MEMBERS)).await;
        let leader = self.service.leader().await;
        let follower = (leader + 1 + rng.index(MEMBERS - 1)) % MEMBERS;
        let node = if on_leader { leader } else { follower };
        let peer = (node + 1 + rng.index(MEMBERS - 1)) % MEMBERS;
        let blocks_writes = on_leader && !self.service.elects_leader();
        let timing = if blocks_writes { Timing::Immediately } else { timing };
        let victim = Victim { node, peer, blocks_writes, timing };
        let role = if on_leader { "leader" } else { "follower" };
        let label = format!("{} on {role}", mistake.name());
        let name = self.member(node).name();
        println!("{}: {label} {name}, {timing:?}, prelude {prelude:?}", self.service.name());
        let outcome = match mistake {
            Mistake::Config(mistake) => self.misconfigure(victim, mistake, &mut rng).await,
            Mistake::Directory(mistake) => self.swap_directory(victim, mistake, &mut rng).await,
            Mistake::DuplicateName => self.start_duplicate(victim, &mut rng).await,
        };
        self.await_healthy().await;
        self.note(&format!("healthy after {:.1?}", started.elapsed()));
        format!("{label}: {}", outcome.name())
    }

    async fn prelude(&mut self, prelude: Prelude, node: usize) {
        match prelude {
            Prelude::None => return,
            Prelude::Kill => {
                self.member_mut(node).kill().await;
                self.service.cluster_mut().spawn(node);
            }
            Prelude::LeaderChange => {
                let leader = self.service.leader().await;
                let to = if node == leader { (node + 1) % MEMBERS } else { node };
                self.service.change_leader(to).await;
            }
        }
        self.await_healthy().await;
    }

    /// The repair is a restart with the correct configuration, so the mistake must leave the data
    /// directory usable.
    async fn misconfigure(
        &mut self,
        victim: Victim,
        mistake: ConfigMistake,
        rng: &mut Rng,
    ) -> Outcome {
        let launch = self.wrong_launch(victim, mistake, rng);
        self.member_mut(victim.node).kill().await;
        let outcome = self.observe(victim, &launch).await;
        // Both primaries of a static group become unready.
        let blocks_writes = victim.blocks_writes || mistake == ConfigMistake::SecondPrimary;
        let mut unaffected = victim.others();
        // A primary that accepts a list without one member has removed that member, and rejects it.
        if mistake == ConfigMistake::OtherMembers
            && outcome == Outcome::CaughtUp
            && self.service.leader().await == victim.node
        {
            unaffected.retain(|node| *node == victim.peer);
        }
        self.check_others(Victim { blocks_writes, ..victim }, &unaffected).await;
        self.member_mut(victim.node).ensure_stopped().await;
        self.restart(victim, &self.member(victim.node).launch()).await;
        outcome
    }

    fn wrong_launch(&self, victim: Victim, mistake: ConfigMistake, rng: &mut Rng) -> Launch {
        let Victim { node, peer, .. } = victim;
        let member = self.member(node);
        let mut launch = member.launch();
        match mistake {
            ConfigMistake::NoConfigFile => {
                launch = Launch { node: launch.node.filter(|_| rng.chance(1, 2)), settings: None };
                self.note(&format!("--node {:?}", launch.node));
            }
            ConfigMistake::OtherName => launch.node = Some(self.member(peer).name().to_owned()),
            ConfigMistake::OtherMembers => {
                let members = if rng.chance(1, 2) { vec![node] } else { vec![node, peer] };
                self.note(&format!("{} of {MEMBERS} members listed", members.len()));
                launch.settings = Some(self.service.settings_with_members(node, &members));
            }
            ConfigMistake::OtherCluster => {
                launch.settings = Some(self.service.settings_of_other_cluster(node));
            }
            ConfigMistake::SecondPrimary => {
                let settings = member.settings();
                launch.settings =
                    Some(settings.replace("role = \"replica\"", "role = \"primary\""));
            }
        }
        launch
    }

    /// A node that rejects the wrong directory either gets its own directory back or is replaced.
    async fn swap_directory(
        &mut self,
        victim: Victim,
        mistake: DirectoryMistake,
        rng: &mut Rng,
    ) -> Outcome {
        let node = victim.node;
        let data_dir = self.member(node).data_dir();
        let own = self.scratch.path().join("own");
        let wrong = self.scratch.path().join("wrong");
        let keeps_own = rng.chance(1, 2);
        self.prepare_directory(victim, mistake, &wrong, rng).await;
        self.service.before_directory_loss(node).await;
        self.member_mut(node).kill().await;
        rename(&data_dir, &own);
        if mistake == DirectoryMistake::PartRemoved {
            directory::copy(&own, &wrong).await;
            self.note(&format!("removed {}", directory::remove_part(&wrong, rng)));
        }
        rename(&wrong, &data_dir);
        let outcome = self.observe(victim, &self.member(node).launch()).await;
        self.check_others(victim, &victim.others()).await;
        if outcome != Outcome::CaughtUp {
            self.member_mut(node).ensure_stopped().await;
            directory::remove(&data_dir);
            if keeps_own {
                self.note("repair: its own directory is put back");
                rename(&own, &data_dir);
                self.service.cluster_mut().spawn(node);
                return outcome;
            }
            self.note("repair: the node is replaced");
            fs::create_dir(&data_dir).expect("an empty data directory");
            self.service.replace(node).await;
        }
        directory::remove(&own);
        outcome
    }

    /// Creates the wrong directory at `to` while the node is still running.
    async fn prepare_directory(
        &self,
        victim: Victim,
        mistake: DirectoryMistake,
        to: &Path,
        rng: &mut Rng,
    ) {
        let member = self.member(victim.node);
        let peer = self.member(victim.peer);
        match mistake {
            // The node may have been replaced since the early copy was taken.
            DirectoryMistake::OldCopy if rng.chance(1, 2) => {
                self.note("the copy is from the start of the run");
                directory::copy(&self.early_copy(victim.node), to).await;
            }
            DirectoryMistake::OldCopy => directory::copy_running(member, to).await,
            DirectoryMistake::PeerCopy => directory::copy_running(peer, to).await,
            DirectoryMistake::Wiped => fs::create_dir(to).expect("an empty data directory"),
            // It is derived from the node's directory after the node has stopped.
            DirectoryMistake::PartRemoved => return,
            DirectoryMistake::Restored => {
                let backup = self.scratch.path().join("backup");
                let options = self.service.restore_options(victim.node, rng);
                self.note(&format!("restore options: {options:?}"));
                directory::back_up(peer, &backup).await;
                directory::restore(member, &backup, to, &options).await;
            }
        }
        // The wrong directory must lack acknowledged writes.
        self.service.progress().await;
    }

    /// Starts a second process with the node's name, on other ports, with an empty directory or a
    /// clone of the node's. It must not become a member. The repair is to stop it.
    async fn start_duplicate(&mut self, victim: Victim, rng: &mut Rng) -> Outcome {
        let mut duplicate = self.member(victim.node).duplicate();
        if rng.chance(1, 2) {
            self.note("the duplicate has a clone of the data directory");
            directory::copy_running(self.member(victim.node), &duplicate.data_dir()).await;
        }
        let mut observer = Observer::new(&duplicate);
        duplicate.spawn();
        self.service.cluster().network.register_process(victim.node, duplicate.pid());
        let outcome = loop {
            if let Observation::Rejected(outcome) = observer.poll(&mut duplicate).await {
                break outcome;
            }
        };
        self.note(&format!("{outcome:?}"));
        self.verified[victim.node] = None;
        self.await_healthy().await;
        duplicate.ensure_stopped().await;
        outcome
    }

    /// Starts the node and waits until it has caught up, stopped, or stays unready with a reason.
    async fn observe(&mut self, victim: Victim, launch: &Launch) -> Outcome {
        let mut observer = Observer::new(self.member(victim.node));
        self.restart(victim, launch).await;
        let outcome = loop {
            match observer.poll(self.member_mut(victim.node)).await {
                Observation::Rejected(outcome) => break outcome,
                Observation::Ready if self.service.is_caught_up(victim.node).await => {
                    self.verified[victim.node] = Some(self.member(victim.node).starts());
                    break Outcome::CaughtUp;
                }
                Observation::Ready | Observation::Pending => self.assert_running(Some(victim.node)),
            }
        };
        self.note(&format!("{outcome:?}"));
        outcome
    }

    /// Starts a stopped node at the victim's [`Timing`].
    async fn restart(&mut self, victim: Victim, launch: &Launch) {
        if victim.timing != Timing::Immediately {
            self.service.progress().await;
        }
        if victim.timing != Timing::WhileLeaderDown {
            return self.service.cluster_mut().spawn_with(victim.node, launch);
        }
        // A node may still report the stopped victim as the leader.
        let leader = self.service.leader().await;
        let leader = if leader == victim.node { victim.peer } else { leader };
        self.member_mut(leader).kill().await;
        self.service.cluster_mut().spawn_with(victim.node, launch);
        sleep(LEADER_DOWNTIME).await;
        self.service.cluster_mut().spawn(leader);
    }

    /// Requires that the other nodes keep running and, if they can have a leader, accept writes.
    /// The `unaffected` nodes must also keep replicating.
    async fn check_others(&mut self, victim: Victim, unaffected: &[usize]) {
        if !victim.blocks_writes {
            self.service.progress().await;
            let deadline = Instant::now() + WAIT_TIMEOUT;
            for node in unaffected {
                // A node may still show a fault from the time before the failover.
                while let Some(reason) = self.service.halt_reason(*node).await {
                    let name = self.member(*node).name();
                    assert!(Instant::now() < deadline, "{name} has halted: {reason}");
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
        self.assert_running(Some(victim.node));
    }

    fn assert_running(&mut self, except: Option<usize>) {
        let members = self.service.cluster_mut().members.iter_mut().enumerate();
        for (_, member) in members.filter(|(node, _)| Some(*node) != except) {
            if let Some(status) = member.exit_status() {
                panic!("{} has exited ({status})\n{}", member.name(), tail(&member.log()));
            }
        }
    }

    /// Waits until every node is ready, every restarted node has caught up, and writes succeed.
    async fn await_healthy(&mut self) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        for node in 0..MEMBERS {
            loop {
                self.assert_running(None);
                let member = self.member(node);
                let failures = failed_checks(member).await;
                let is_ready = failures.as_ref().is_some_and(Vec::is_empty);
                let start = Some(member.starts());
                if is_ready
                    && (self.verified[node] == start || self.service.is_caught_up(node).await)
                {
                    self.verified[node] = start;
                    break;
                }
                assert!(
                    Instant::now() < deadline,
                    "{} does not catch up; failing checks: {failures:?}\n{}",
                    member.name(),
                    tail(&member.log()),
                );
                sleep(POLL_INTERVAL).await;
            }
        }
        self.service.progress().await;
    }

    fn note(&self, text: &str) {
        println!("{}:   {text}", self.service.name());
    }

    fn early_copy(&self, node: usize) -> PathBuf {
        self.scratch.path().join(format!("early-{node}"))
    }

    fn member(&self, node: usize) -> &Member {
        &self.service.cluster().members[node]
    }

    fn member_mut(&mut self, node: usize) -> &mut Member {
        &mut self.service.cluster_mut().members[node]
    }
}

fn rename(from: &Path, to: &Path) {
    fs::rename(from, to).unwrap_or_else(|error| panic!("cannot move {}: {error}", from.display()));
}
