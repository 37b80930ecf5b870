//! Tests of the admission rules against a model of the coordinator.

use super::Reachability::{Accepts, Refuses, Unknown};
use super::*;

const CONFLICT: Option<RejectionKind> = Some(RejectionKind::ConflictingCluster);
const DUPLICATE: Option<RejectionKind> = Some(RejectionKind::DuplicateName);

struct Node {
    config: RegistrationConfig,
    admission: Admission,
}

fn node(name: &str, port: u16, cluster: &str) -> Node {
    let meta = BTreeMap::from([(ClusterIdentity::ID_KEY.to_owned(), cluster.to_owned())]);
    let address = "host".to_owned();
    let value = InstanceValue { address, port, tags: Vec::new(), meta, check: None, status: None };
    Node { config: RegistrationConfig::new("broker", name, value), admission: Admission::default() }
}

/// A model of the coordinator's keys.
struct Registry {
    registered: Vec<Registered>,
    keys: ClusterKeys,
    now: Instant,
}

impl Registry {
    /// Cluster `old` with nodes `n1` to `nCOUNT` on ports 1 to COUNT.
    fn with_cluster(count: u16) -> Self {
        let now = resilience::Clock::now(&resilience::SystemClock);
        let mut registry = Self { registered: Vec::new(), keys: ClusterKeys::default(), now };
        for port in 1..=count {
            assert_eq!(registry.attempt(&mut node(&format!("n{port}"), port, "old")), None);
        }
        registry
    }

    fn decide(&mut self, node: &mut Node) -> Verdict {
        let Node { config, admission } = node;
        let decision = admission.decide(config, self.registered.clone(), &self.keys, self.now);
        admission.handle_commit(&decision);
        self.registered
            .retain(|registered| decision.evicted.iter().all(|gone| gone.name != registered.name));
        self.keys.record = decision.record;
        match &decision.verdict {
            Verdict::Admit => self.registered.push(Registered {
                name: config.instance.clone(),
                value: config.value.clone(),
                lease: LeaseId(1),
                revision: 1,
                reachability: Accepts,
            }),
            Verdict::Reject(rejection) => self.keys.rejections.push(rejection.clone()),
            Verdict::AwaitExpiry => (),
        }
        decision.verdict
    }

    fn attempt(&mut self, node: &mut Node) -> Option<RejectionKind> {
        match self.decide(node) {
            Verdict::Admit => None,
            Verdict::Reject(rejection) => Some(rejection.kind),
            Verdict::AwaitExpiry => panic!("the node waits for a lease to expire"),
        }
    }

    fn advance(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }
}

#[test]
fn stray_cluster_never_replaces_incumbent_that_is_down() {
    let mut registry = Registry::with_cluster(1);
    let mut stray = node("stray", 9, "new");
    assert_eq!(registry.attempt(&mut stray), CONFLICT);
    registry.registered.clear();
    let mut restarted_stray = node("stray", 9, "new");
    for _ in 0..2 {
        registry.advance(3_600);
        assert_eq!(registry.attempt(&mut stray), CONFLICT);
        assert_eq!(registry.attempt(&mut restarted_stray), CONFLICT);
    }
    assert_eq!(registry.attempt(&mut node("n1", 1, "old")), None);
}

#[test]
fn cluster_restored_in_place_takes_over_with_majority_of_addresses() {
    let mut registry = Registry::with_cluster(3);
    registry.registered.pop();
    let mut first = node("n1", 1, "new");
    assert_eq!(registry.attempt(&mut first), CONFLICT);
    assert_eq!(registry.registered.len(), 1, "the predecessor at the same address is evicted");
    assert_eq!(registry.attempt(&mut node("n2", 2, "new")), None);
    assert_eq!(registry.attempt(&mut first), None);
    assert_eq!(registry.attempt(&mut node("n3", 3, "old")), CONFLICT);
}

#[test]
fn cluster_restored_elsewhere_takes_over_after_grace_period_without_outage() {
    let mut registry = Registry::with_cluster(1);
    registry.registered[0].reachability = Unknown;
    let mut restored = node("n1", 9, "new");
    assert_eq!(registry.attempt(&mut restored), CONFLICT);
    registry.registered.clear();
    registry.advance(60);
    restored.admission.handle_outage(registry.now);
    assert_eq!(registry.attempt(&mut restored), CONFLICT);
    registry.advance(15);
    assert_eq!(registry.attempt(&mut restored), None);
}

#[test]
fn lost_record_gives_incumbent_time_to_register_first() {
    let mut registry = Registry::with_cluster(1);
    let mut stray = node("stray", 9, "new");
    assert_eq!(registry.attempt(&mut stray), CONFLICT);
    (registry.registered, registry.keys) = Default::default();
    assert_eq!(registry.attempt(&mut stray), CONFLICT);
    registry.advance(15);
    assert_eq!(registry.attempt(&mut stray), None);
}

#[test]
fn crashed_node_registers_immediately_if_predecessor_is_provably_gone() {
    let mut registry = Registry::with_cluster(1);
    assert_eq!(registry.attempt(&mut node("n1", 1, "old")), None);
    registry.registered[0].reachability = Refuses;
    assert_eq!(registry.attempt(&mut node("n1", 2, "old")), None);
    registry.registered[0].reachability = Unknown;
    assert_eq!(registry.decide(&mut node("n1", 3, "old")), Verdict::AwaitExpiry);
}

#[test]
fn duplicate_name_does_not_take_over_during_incumbent_restart() {
    let mut registry = Registry::with_cluster(1);
    let mut duplicate = node("n1", 9, "old");
    assert_eq!(registry.attempt(&mut duplicate), DUPLICATE);
    registry.registered.clear();
    registry.advance(14);
    assert_eq!(registry.attempt(&mut duplicate), DUPLICATE);
    registry.advance(1);
    assert_eq!(registry.attempt(&mut duplicate), None);
}

#[test]
fn duplicate_with_same_advertised_address_does_not_evict_incumbent() {
    let mut registry = Registry::with_cluster(1);
    let mut duplicate = node("n1", 1, "old");
    let key = Registration::LISTENER_KEY;
    registry.registered[0].value.meta.insert(key.to_owned(), "a/0.0.0.0:1".to_owned());
    duplicate.config.value.meta.insert(key.to_owned(), "b/0.0.0.0:1".to_owned());
    assert_eq!(registry.decide(&mut duplicate), Verdict::AwaitExpiry);
    registry.advance(15);
    assert_eq!(registry.attempt(&mut duplicate), DUPLICATE);
}

#[test]
fn restart_with_new_advertised_address_on_same_socket_registers_immediately() {
    let mut registry = Registry::with_cluster(1);
    let mut restarted = node("n1", 2, "old");
    let key = Registration::LISTENER_KEY;
    restarted.config.value.meta.insert(key.to_owned(), "machine/host:1".to_owned());
    assert_eq!(registry.attempt(&mut restarted), None);
}
