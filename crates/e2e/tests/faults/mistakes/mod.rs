//! Operator mistakes, drawn from a seed and made on one node of three while clients keep working.
//!
//! Each step of a [`plan`] is executed by the [`operator`]: it makes the mistake, requires an
//! acceptable [`outcome`], and repairs the node as the runbooks in `docs/operations` describe. The
//! next step starts when all nodes have caught up. Each service implements [`Service`] for its own
//! run, whose history checker then verifies that no acknowledged write was lost.
//!
//! The short form makes every kind of mistake once. The long form is `scripts/chaos mistakes`.

mod advice;
mod coordinator;
mod directory;
mod operator;
mod outcome;
mod plan;
pub(crate) mod raft;

use sim::Rng;

use crate::cluster::Cluster;
use operator::Operator;
pub(crate) use plan::Form;
use plan::Mistake;

/// The service-specific parts of a run with operator mistakes. Nodes are numbered from 0 to 2.
pub(crate) trait Service {
    /// The name of the run, which starts each line of output.
    fn name(&self) -> &str;

    fn cluster(&self) -> &Cluster;

    fn cluster_mut(&mut self) -> &mut Cluster;

    /// False if the configuration names the leader, so that writes stop while it is down.
    fn elects_leader(&self) -> bool {
        true
    }

    /// Waits for a leader and returns it.
    async fn leader(&self) -> usize;

    /// Requests a leader change. Another node than `to` may be the leader afterwards.
    async fn change_leader(&mut self, to: usize);

    /// Waits until the cluster has acknowledged more writes.
    async fn progress(&self);

    /// Checks once that `node` itself has the current state and counts toward a quorum. The check
    /// must not rely on the lag that the leader reports.
    async fn is_caught_up(&self, node: usize) -> bool;

    /// The reason why a running node does not replicate, if it reports one.
    async fn halt_reason(&self, _node: usize) -> Option<String> {
        None
    }

    /// The settings of `node` with a member list that contains only `members`.
    fn settings_with_members(&self, node: usize, members: &[usize]) -> String;

    /// The settings of `node` with the token or group name of another cluster.
    fn settings_of_other_cluster(&self, node: usize) -> String;

    /// Options of `restore` other than `--from` and `--data-dir`.
    fn restore_options(&self, _node: usize, _rng: &mut Rng) -> Vec<String> {
        Vec::new()
    }

    /// Records what the history checker needs from the data directory that `node` is about to lose.
    async fn before_directory_loss(&self, _node: usize) {}

    /// Replaces a stopped node, whose data directory is empty, and starts it.
    async fn replace(&mut self, node: usize);
}

/// Executes the plan of `seed` and prints a summary. Panics at the first unacceptable outcome.
pub(crate) async fn make_mistakes(service: &mut impl Service, seed: u64, form: Form) {
    let steps = plan::draw(seed, form, &Mistake::all(service.elects_leader()));
    let mut operator = Operator::new(service).await;
    let mut summary = Vec::new();
    for step in steps {
        summary.push(operator.execute(step).await);
    }
    for member in &service.cluster().members {
        advice::assert_safe(member.name(), &member.log());
    }
    println!("{}: Mistakes: {}", service.name(), summary.join("; "));
}
