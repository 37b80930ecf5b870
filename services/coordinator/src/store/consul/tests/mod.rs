mod hosts;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::store::{
    Caller, Command, Delete, KeyRange, Op, Permission, PermissionKind, Revision, Stamp, Store, Txn,
};

const NODE: ConsulAuthor = ConsulAuthor::Caller(Caller::Node);

fn stamp(now_ms: u64) -> Stamp {
    Stamp { now_ms, quota_bytes: u64::MAX }
}

/// Applies a command as it is read back from the log.
fn apply(
    store: &mut Store,
    now_ms: u64,
    command: &ConsulCommand,
) -> Result<ConsulReply, ConsulError> {
    let encoded = command.encode(stamp(now_ms), &NODE);
    let (stamp, author, command) = ConsulCommand::decode(&encoded).unwrap().unwrap();
    store.apply_consul(author, stamp, command)
}

fn op(verb: KvVerb, key: &str, session: &str) -> KvOp {
    let key = Bytes::copy_from_slice(key.as_bytes());
    KvOp { value: "v".into(), session: session.into(), ..KvOp::new(verb, key) }
}

fn kv(verb: KvVerb, key: &str, session: &str) -> ConsulCommand {
    ConsulCommand::Kv(vec![op(verb, key, session)])
}

/// A session with a TTL of 10 s and a lock delay of 15 s.
fn session(id: &str, behavior: Behavior, checks: &[&str]) -> ConsulCommand {
    ConsulCommand::CreateSession(Box::new(Session {
        id: id.into(),
        behavior,
        ttl_ms: 10_000,
        lock_delay_ns: 15_000_000_000,
        node_checks: checks.iter().map(|id| (*id).to_owned()).collect(),
        ..Session::default()
    }))
}

/// A passing check with a TTL of 5 s, which deregisters its instance after 60 s.
fn ttl_check(id: &str, service_id: &str) -> CheckRegistration {
    let check = Check::new(id.into(), id.into(), Health::Passing, CheckKind::Ttl { ttl_ms: 5000 });
    CheckRegistration {
        service_id: service_id.into(),
        check: Check { deregister_after_ms: 60_000, ..check },
    }
}

fn register(service: Option<(&str, &str)>, checks: Vec<CheckRegistration>) -> ConsulCommand {
    let service = service.map(|(name, id)| Service {
        id: id.into(),
        name: name.into(),
        address: "h".into(),
        ..Service::default()
    });
    ConsulCommand::Register(Box::new(CatalogRegistration { service, checks, ..Default::default() }))
}

fn heartbeat(id: &str, status: Health) -> ConsulCommand {
    let id = id.into();
    let output = String::new();
    let source = UpdateSource::Heartbeat;
    ConsulCommand::UpdateCheck(CheckUpdate { id, status, output, source })
}

fn delete_natively(store: &mut Store, prefix: &'static str) {
    let delete = Delete { range: KeyRange::prefix(prefix.into()), previous: false };
    store.apply(stamp(0), Command::Txn(Txn::always(Op::Delete(delete))));
}

fn holder(store: &Store, key: &str) -> Option<String> {
    KvEntry::get(&store.mvcc, key.as_bytes())?.session
}

/// The instance `web/w` with the TTL check `c`, on which the session `s` with the lock `l` depends.
fn locked_store() -> Store {
    let mut store = Store::default();
    for command in [
        register(Some(("web", "w")), vec![ttl_check("c", "w")]),
        session("s", Behavior::Release, &["c"]),
        kv(KvVerb::Lock, "l", "s"),
    ] {
        apply(&mut store, 0, &command).unwrap();
    }
    store
}

#[test]
fn expired_check_fails_instance_ends_session_and_releases_lock_in_one_revision() {
    let mut store = locked_store();
    let before = store.revision();
    apply(&mut store, 4999, &ConsulCommand::Expire).unwrap();
    assert_eq!((store.revision(), holder(&store, "l")), (before, Some("s".into())));
    apply(&mut store, 5000, &ConsulCommand::Expire).unwrap();
    assert_eq!((store.revision(), holder(&store, "l")), (before.next(), None));
    assert_eq!(store.mvcc.catalog().sessions().len(), 0);
    let stored = &store.mvcc.get(b"quartet/services/web/w").unwrap().value;
    let native: api::coordinator::InstanceValue = serde_json::from_slice(stored).unwrap();
    assert_eq!(native.failure_reason(stored).unwrap(), "check `c` is critical");

    apply(&mut store, 64_999, &ConsulCommand::Expire).unwrap();
    assert_eq!(store.mvcc.catalog().instances().count(), 1);
    apply(&mut store, 65_000, &ConsulCommand::Expire).unwrap();
    assert!(store.mvcc.catalog().instances().count() == 0 && store.timers.is_empty());
}

#[test]
fn unchanged_heartbeat_registration_or_value_creates_no_revision() {
    let mut store = locked_store();
    let before = store.revision();
    for command in [
        heartbeat("c", Health::Passing),
        register(Some(("web", "w")), vec![ttl_check("c", "w")]),
        kv(KvVerb::Lock, "l", "s"),
        kv(KvVerb::Set, "l", ""),
        ConsulCommand::RenewSession { id: "s".into() },
    ] {
        apply(&mut store, 4000, &command).unwrap();
    }
    assert_eq!((store.revision(), store.timers.first_deadline_ms()), (before, Some(9000)));
}

#[test]
fn lock_delay_follows_end_of_session_but_not_release() {
    let mut store = Store::default();
    apply(&mut store, 0, &session("a", Behavior::Delete, &[])).unwrap();
    for command in
        [kv(KvVerb::Lock, "l", "a"), kv(KvVerb::Unlock, "l", "a"), kv(KvVerb::Lock, "l", "a")]
    {
        apply(&mut store, 0, &command).unwrap();
    }
    apply(&mut store, 19_999, &ConsulCommand::Expire).unwrap();
    assert_eq!(KvEntry::get(&store.mvcc, b"l").unwrap().lock_index, 2);
    apply(&mut store, 20_000, &ConsulCommand::Expire).unwrap();
    assert_eq!(store.mvcc.live_keys(), 0);
    apply(&mut store, 20_000, &session("b", Behavior::Release, &[])).unwrap();
    let delayed = ConsulError::RolledBack(vec![(0, KvError::LockDelay("l".into()))]);
    assert_eq!(apply(&mut store, 34_999, &kv(KvVerb::Lock, "l", "b")), Err(delayed));
    assert!(apply(&mut store, 35_000, &kv(KvVerb::Lock, "l", "b")).is_ok());
}

#[test]
fn time_without_leader_does_not_count_against_timers() {
    let mut store = locked_store();
    store.enter_term(2, stamp(60_000));
    store.apply(stamp(70_000), Command::Resume);
    for store in [Store::decode(&store.encode()).unwrap(), store] {
        assert_eq!(store.timers.first_deadline_ms(), Some(75_000));
    }
}

#[test]
fn transaction_sees_its_own_writes_and_rolls_back_completely() {
    let mut store = Store::default();
    apply(&mut store, 0, &kv(KvVerb::Set, "a/1", "")).unwrap();
    let verbs = [
        (KvVerb::Set, "a/2"),
        (KvVerb::DeleteTree, "a/"),
        (KvVerb::Set, "a/1"),
        (KvVerb::GetTree, "a"),
    ];
    let mut ops = verbs.map(|(verb, key)| op(verb, key, "")).to_vec();
    ops.push(op(KvVerb::Get, "a/2", ""));
    let before = store.encode();
    let absent = ConsulError::RolledBack(vec![(4, KvError::Absent("a/2".into()))]);
    assert_eq!(apply(&mut store, 0, &ConsulCommand::Kv(ops.clone())), Err(absent));
    assert_eq!(store.encode(), before);

    ops.pop();
    let Ok(ConsulReply::Entries(results)) = apply(&mut store, 0, &ConsulCommand::Kv(ops)) else {
        panic!()
    };
    let stored = KvEntry::get(&store.mvcc, b"a/1").unwrap();
    assert_eq!(
        (results.len(), results.last(), stored.create_index),
        (3, Some(&stored), Revision(3))
    );
}

#[test]
fn node_check_fails_only_instances_of_consul_api() {
    let mut store = locked_store();
    let key = "quartet/services/db/w".into();
    let value = r#"{"address":"h","port":1}"#.into();
    let native =
        crate::store::Registration { key, value, ttl_seconds: None, own: Default::default() };
    store.apply(stamp(0), Command::Register(native));
    apply(&mut store, 0, &register(None, vec![ttl_check("disk", "")])).unwrap();
    for (status, expected) in [(Health::Critical, [false, true]), (Health::Warning, [false, false])]
    {
        apply(&mut store, 0, &heartbeat("disk", status)).unwrap();
        let failing = store.mvcc.catalog().instances().map(|instance| instance.failure.is_some());
        assert_eq!(failing.collect::<Vec<_>>(), expected);
    }
    apply(&mut store, 0, &register(Some(("shop", "w")), Vec::new())).unwrap();
    let names = store.mvcc.catalog().instances().map(|instance| instance.service.name.as_str());
    assert_eq!(names.collect::<Vec<_>>(), ["db", "shop"]);
    assert_eq!(holder(&store, "l").as_deref(), Some("s"), "the check moves with its instance");
}

#[test]
fn session_ends_after_another_api_deletes_its_check() {
    let mut store = locked_store();
    delete_natively(&mut store, "quartet/services/");
    assert_eq!(store.mvcc.catalog().invalid_sessions().count(), 1);
    apply(&mut store, 0, &ConsulCommand::Expire).unwrap();
    assert_eq!((store.mvcc.catalog().invalid_sessions().count(), holder(&store, "l")), (0, None));
}

#[test]
fn id_does_not_give_access_to_instance_or_lock_of_another_client() {
    let mut store = locked_store();
    let range = KeyRange::prefix("quartet/services/shop/".into());
    let author = ConsulAuthor::Granted(vec![Permission { kind: PermissionKind::ReadWrite, range }]);
    let mut run = |command| store.apply_consul(author.clone(), stamp(0), command);
    assert_eq!(run(register(Some(("shop", "own")), Vec::new())), Ok(ConsulReply::Done));
    for command in [
        register(Some(("shop", "w")), Vec::new()),
        register(None, vec![ttl_check("c", "own")]),
        register(None, vec![ttl_check("disk", "")]),
        heartbeat("c", Health::Critical),
        ConsulCommand::Deregister { node: AGENT.into(), removal: Removal::Service("w".into()) },
        ConsulCommand::DestroySession { id: "s".into() },
        kv(KvVerb::Get, "l", ""),
        ConsulCommand::Expire,
    ] {
        assert_eq!(
            run(command.clone()),
            Err(crate::store::Denied::Forbidden.into()),
            "{command:?}"
        );
    }
}

#[test]
fn full_store_rejects_new_data_but_still_records_health() {
    let mut store = locked_store();
    let full = Stamp { now_ms: 0, quota_bytes: 1 };
    let rejected = store.apply_consul(NODE, full, kv(KvVerb::Set, "k", ""));
    assert!(matches!(rejected, Err(ConsulError::NoSpace(_))) && store.is_out_of_space());
    store.apply_consul(NODE, full, heartbeat("c", Health::Critical)).unwrap();
    assert_eq!(holder(&store, "l"), None);
}

/// One command of each kind, in an order in which all succeed.
fn every_command() -> Vec<ConsulCommand> {
    let probe = |id: &str, endpoint| {
        let definition = ProbeDefinition {
            endpoint,
            tls: TlsOptions { skips_verification: true, server_name: "n".into() },
            interval_ms: 1000,
            timeout_ms: 500,
            successes_before_passing: 1,
            failures_before_warning: 2,
            failures_before_critical: 3,
        };
        let check = Check::new(
            id.into(),
            id.into(),
            Health::Warning,
            CheckKind::Probe(Box::new(definition)),
        );
        CheckRegistration { service_id: "w".into(), check }
    };
    let request = HttpRequest {
        url: "http://h/".into(),
        method: "GET".into(),
        headers: [("a".into(), vec!["b".into()])].into(),
        body: "x".into(),
        follows_redirects: true,
    };
    let checks = vec![
        ttl_check("c", "w"),
        probe("http", Endpoint::Http(request)),
        probe("tcp", Endpoint::Tcp { address: "h:1".into(), uses_tls: false }),
        probe(
            "grpc",
            Endpoint::Grpc { address: "h:1".into(), service: "s".into(), uses_tls: true },
        ),
    ];
    let definition =
        Some(NodeDefinition { name: "N".into(), address: "h".into(), ..Default::default() });
    vec![
        register(Some(("web", "w")), checks),
        ConsulCommand::Register(Box::new(CatalogRegistration {
            node: "n".into(),
            definition,
            ..Default::default()
        })),
        session("s", Behavior::Release, &["c"]),
        session("t", Behavior::Delete, &[]),
        ConsulCommand::Kv(vec![
            KvOp { flags: u64::MAX, ..op(KvVerb::Lock, "l", "s") },
            op(KvVerb::Lock, "m", "t"),
        ]),
        ConsulCommand::RenewSession { id: "s".into() },
        ConsulCommand::DestroySession { id: "t".into() },
        heartbeat("c", Health::Warning),
        ConsulCommand::Deregister { node: AGENT.into(), removal: Removal::Check("tcp".into()) },
        ConsulCommand::Expire,
    ]
}

/// Existing logs and snapshots contain the bytes of these fixtures.
#[test]
fn command_version_6_and_snapshot_version_5_are_stable() {
    let commands = include_bytes!("../../../../tests/fixtures/commands-v6.bin");
    let snapshot = include_bytes!("../../../../tests/fixtures/snapshot-v5.bin");
    let mut store = Store::default();
    let mut log = Vec::new();
    for (now_ms, command) in (1..).zip(every_command()) {
        apply(&mut store, now_ms, &command).unwrap();
        let encoded = command.encode(stamp(now_ms), &NODE);
        assert_eq!(Command::needed(&encoded), 6);
        log.extend_from_slice(&encoded);
    }
    assert_eq!((&log[..], &store.encode()[..], snapshot[0]), (&commands[..], &snapshot[..], 5));

    let mut store = Store::decode(snapshot).unwrap();
    assert_eq!(KvEntry::get(&store.mvcc, b"l").unwrap().flags, u64::MAX);
    apply(&mut store, 5008, &ConsulCommand::Expire).unwrap();
    assert_eq!(holder(&store, "l"), None);
}

fn any_command() -> impl Strategy<Value = ConsulCommand> {
    let pick = |names: &'static [&'static str]| prop::sample::select(names);
    let id = || pick(&["a", "b"]);
    let check = || pick(&["c", "d"]);
    let session_id = || pick(&["s", "t"]);
    let verb =
        prop::sample::select(&[KvVerb::Set, KvVerb::Lock, KvVerb::Unlock, KvVerb::Delete][..]);
    let status = prop::sample::select(&[Health::Passing, Health::Critical][..]);
    let remove = |removal| ConsulCommand::Deregister { node: AGENT.into(), removal };
    prop_oneof![
        (pick(&["web", "Web", "db"]), id(), check())
            .prop_map(|(name, id, check)| register(Some((name, id)), vec![ttl_check(check, id)])),
        check().prop_map(|check| register(None, vec![ttl_check(check, "")])),
        (check(), status).prop_map(|(check, status)| heartbeat(check, status)),
        id().prop_map(move |id| remove(Removal::Service(id.into()))),
        check().prop_map(move |id| remove(Removal::Check(id.into()))),
        (session_id(), check()).prop_map(|(id, check)| session(id, Behavior::Release, &[check])),
        session_id().prop_map(|id| ConsulCommand::DestroySession { id: id.into() }),
        (verb, id(), session_id()).prop_map(|(verb, key, session)| kv(verb, key, session)),
        Just(ConsulCommand::Expire),
    ]
}

proptest! {
    /// A member that loads a snapshot before every command must not diverge from one that does not.
    #[test]
    fn member_that_loads_snapshots_agrees_and_invariants_hold(
        steps in prop::collection::vec((prop_oneof![any_command(), hosts::any_command()], 0..4000_u64, prop::bool::weighted(0.1)), 0..40),
    ) {
        let mut live = Store::default();
        let mut loaded = Store::default();
        let mut now_ms = 0;
        for (command, pause_ms, compacts) in steps {
            now_ms += pause_ms;
            loaded = Store::decode(&loaded.encode()).unwrap();
            prop_assert_eq!(apply(&mut live, now_ms, &command), apply(&mut loaded, now_ms, &command));
            for store in [&mut live, &mut loaded].into_iter().filter(|_| compacts) {
                store.apply(stamp(now_ms), Command::Compact { revision: store.revision() });
            }
            prop_assert_eq!(live.encode(), loaded.encode());
            let index = |store: &Store, service| {
                let changes = store.mvcc.catalog().last_changes(service);
                let floor = store.mvcc.compacted();
                (changes.any.max(floor), changes.definition.max(floor))
            };
            for service in [None, Some("web"), Some("db")] {
                prop_assert_eq!(index(&live, service), index(&loaded, service));
            }
            let catalog = live.mvcc.catalog();
            prop_assert_eq!(catalog.heap_bytes(), loaded.mvcc.catalog().heap_bytes());
            prop_assert_eq!(catalog.invalid_sessions().count(), 0);
            for holder in ["a", "b"].into_iter().filter_map(|key| holder(&live, key)) {
                prop_assert!(catalog.session(&holder).is_some());
            }
            for instance in catalog.instances() {
                let node = catalog.node(&instance.node);
                prop_assert!(node.is_some() || instance.node == AGENT);
                let node_checks = node.into_iter().flat_map(|node| &node.checks);
                let is_critical = node_checks.chain(&instance.checks).any(Check::is_critical);
                prop_assert_eq!(instance.failure.is_some(), is_critical);
            }
        }
    }
}
