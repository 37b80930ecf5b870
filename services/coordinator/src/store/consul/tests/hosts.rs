//! The commands of version 8: hosts, takeovers on the agent's node, and deferred outputs.

use super::*;

const HOUR_MS: u64 = 3_600_000;

fn host(node: &str) -> NodeDefinition {
    NodeDefinition { name: node.into(), address: format!("{node}.test"), ..Default::default() }
}

/// Registers the instance `web/ID` with the TTL check `c`, which has this status.
fn register_at(node: &str, id: &str, address: &str, status: Health) -> ConsulCommand {
    let mut check = ttl_check("c", id);
    check.check.status = status;
    let service = Service {
        id: id.into(),
        name: "web".into(),
        address: address.into(),
        ..Service::default()
    };
    let is_host = node != AGENT;
    let registration = Box::new(CatalogRegistration {
        node: node.into(),
        definition: is_host.then(|| host(node)),
        service: Some(service),
        checks: vec![check],
        ..Default::default()
    });
    ConsulCommand::RegisterV8 { registration, is_host }
}

fn update(node: &str, status: Health, output: &str) -> ConsulCommand {
    let output = output.into();
    let source = UpdateSource::Heartbeat;
    let update = CheckUpdate { id: "c".into(), status, output, source };
    ConsulCommand::UpdateCheckV8 { node: node.into(), update, output_delay_ms: 3000 }
}

fn host_session(node: &str, id: &str) -> ConsulCommand {
    let session = Session { id: id.into(), node: node.into(), ..Session::default() };
    ConsulCommand::CreateHostSession(Box::new(session), Box::new(host(node)))
}

fn deregister(node: &str, id: &str) -> ConsulCommand {
    ConsulCommand::Deregister { node: node.into(), removal: Removal::Service(id.into()) }
}

fn run(store: &mut Store, now_ms: u64, commands: impl IntoIterator<Item = ConsulCommand>) {
    for command in commands {
        apply(store, now_ms, &command).unwrap();
    }
}

/// Returns the address of each instance that is not failing.
fn passing(store: &Store) -> Vec<&str> {
    let instances = store.mvcc.catalog().instances().filter(|instance| instance.failure.is_none());
    instances.map(|instance| instance.service.address.as_str()).collect()
}

fn first_instance(store: &Store) -> &Instance {
    store.mvcc.catalog().instances().next().unwrap()
}

#[test]
fn equal_ids_on_two_hosts_have_separate_timers_and_empty_host_is_removed() {
    let mut store = Store::default();
    run(&mut store, 0, ["a", "b"].map(|node| register_at(node, "w", node, Health::Passing)));
    run(&mut store, 4000, [host_session("b", "s"), update("a", Health::Passing, "")]);
    run(&mut store, 5000, [ConsulCommand::Expire]);
    assert_eq!(passing(&store), ["a"]);

    let hosts = |store: &Store| ["a", "b"].map(|node| store.mvcc.catalog().node(node).is_some());
    run(&mut store, 65_000, [deregister("a", "w"), ConsulCommand::Expire]);
    assert_eq!((store.mvcc.catalog().instances().count(), hosts(&store)), (0, [false, true]));
    run(&mut store, 65_000, [ConsulCommand::DestroySession { id: "s".into() }]);
    assert!(store.mvcc.live_keys() == 0 && store.timers.is_empty());
}

#[test]
fn instance_whose_check_id_is_reused_stays_critical() {
    let mut store = Store::default();
    run(&mut store, 0, [register_at(AGENT, "old", "a", Health::Passing)]);
    let second = register_at(AGENT, "new", "b", Health::Passing);
    assert_eq!(apply(&mut store, 0, &second), Err(ConsulError::CheckOfOtherHost("c".into())));

    run(&mut store, 5000, [ConsulCommand::Expire]);
    let Ok(ConsulReply::TookOver(takeover)) = apply(&mut store, 5000, &second) else { panic!() };
    assert_eq!((&*takeover.id, &*takeover.previous_address), ("c", "a"));
    run(&mut store, 5000, [update(AGENT, Health::Passing, "")]);
    assert_eq!((passing(&store), store.mvcc.catalog().instances().count()), (vec!["b"], 2));
    run(&mut store, 65_000, [update(AGENT, Health::Passing, ""), ConsulCommand::Expire]);
    assert_eq!(store.mvcc.catalog().instances().count(), 1);
}

#[test]
fn instance_at_new_address_does_not_inherit_status() {
    let mut store = Store::default();
    run(&mut store, 0, [register_at(AGENT, "w", "a", Health::Passing)]);
    run(&mut store, 0, [register_at(AGENT, "w", "a", Health::Critical)]);
    assert_eq!(passing(&store), ["a"]);
    let reply = apply(&mut store, 0, &register_at(AGENT, "w", "b", Health::Critical));
    assert!(matches!(reply, Ok(ConsulReply::TookOver(_))) && passing(&store).is_empty());
}

#[test]
fn registration_restarts_deregistration_timer() {
    for node in [AGENT, "a"] {
        let mut store = Store::default();
        for now_ms in [0, 59_000] {
            run(&mut store, now_ms, [register_at(node, "w", "a", Health::Critical)]);
        }
        for (now_ms, instances) in [(118_999, 1), (119_000, 0)] {
            run(&mut store, now_ms, [ConsulCommand::Expire]);
            assert_eq!(store.mvcc.catalog().instances().count(), instances, "{node:?}");
        }
    }
}

#[test]
fn new_output_alone_is_stored_after_delay() {
    let mut store = Store::default();
    run(&mut store, 0, [register_at("a", "w", "a", Health::Passing)]);
    let before = store.revision();
    let output = |store: &Store| first_instance(store).checks[0].output.clone();
    for now_ms in [0, 1000, 2999] {
        let heartbeat = update("a", Health::Passing, &now_ms.to_string());
        run(&mut store, now_ms, [heartbeat, ConsulCommand::Expire]);
    }
    assert_eq!(store.revision(), before);
    run(&mut store, 3000, [ConsulCommand::Expire]);
    assert_eq!(output(&store), "2999");
    run(&mut store, 3000, [update("a", Health::Passing, "x"), update("a", Health::Warning, "y")]);
    run(&mut store, 7000, [ConsulCommand::Expire]);
    assert_eq!(output(&store), "y");
}

#[test]
fn instance_has_passed_once_no_check_is_critical() {
    let mut store = Store::default();
    for (command, expected) in [
        (register_at("a", "w", "a", Health::Critical), (false, false)),
        (update("a", Health::Warning, ""), (true, true)),
        (update("a", Health::Critical, ""), (true, false)),
    ] {
        run(&mut store, 0, [command]);
        let routing = first_instance(&store).routing.unwrap();
        assert_eq!((routing.has_passed, routing.has_warning), expected);
    }
}

#[test]
fn full_store_allows_release_and_deregistration() {
    let mut store = locked_store();
    let full = Stamp { now_ms: 0, quota_bytes: 1 };
    let release = |bytes| {
        ConsulCommand::kv(vec![KvOp {
            value: vec![0; bytes].into(),
            ..op(KvVerb::Unlock, "l", "s")
        }])
    };
    assert!(matches!(
        store.apply_consul(NODE, full, release(1 << 20)),
        Err(ConsulError::NoSpace(_))
    ));
    store.apply_consul(NODE, full, release(100)).unwrap();
    assert_eq!(holder(&store, "l"), None);
    assert_eq!(
        store.apply_consul(NODE, full, deregister(AGENT, "w")),
        Ok(ConsulReply::Removed(true))
    );
}

/// Existing logs and snapshots contain the bytes of these fixtures.
#[test]
fn command_version_8_and_snapshot_version_6_are_stable() {
    let commands = include_bytes!("../../../../tests/fixtures/commands-v8.bin");
    let snapshot = include_bytes!("../../../../tests/fixtures/snapshot-v6.bin");
    let mut store = Store::default();
    let mut log = Vec::new();
    run(&mut store, 0, [session("s", Behavior::Release, &[]), kv(KvVerb::Lock, "l", "s")]);
    for command in [
        register_at("a", "w", "a", Health::Passing),
        register_at("b", "w", "b", Health::Critical),
        register_at(AGENT, "w", "c", Health::Warning),
        update("a", Health::Passing, "deferred"),
        host_session("a", "t"),
        ConsulCommand::kv(vec![op(KvVerb::Unlock, "l", "s")]),
    ] {
        apply(&mut store, 1, &command).unwrap();
        let encoded = command.encode(stamp(1), &NODE);
        assert_eq!(Command::needed(&encoded), 8);
        log.extend_from_slice(&encoded);
    }
    assert_eq!((&log[..], &store.encode()[..], snapshot[0]), (&commands[..], &snapshot[..], 6));

    let mut store = Store::decode(snapshot).unwrap();
    assert_eq!(store.timers.deferred_output("a", "c"), Some("deferred"));
    run(&mut store, HOUR_MS, [ConsulCommand::Expire]);
    assert_eq!((passing(&store).len(), store.mvcc.catalog().instances().count()), (0, 2));
}

pub(super) fn any_command() -> impl Strategy<Value = ConsulCommand> {
    let pick = |names: &'static [&'static str]| prop::sample::select(names);
    let node = || pick(&[AGENT, "m", "n"]);
    let id = || pick(&["a", "b"]);
    let status = || prop::sample::select(&[Health::Passing, Health::Warning, Health::Critical][..]);
    prop_oneof![
        (node(), id(), id(), status())
            .prop_map(|(node, id, address, status)| register_at(node, id, address, status)),
        (node(), status(), id()).prop_map(|(node, status, output)| update(node, status, output)),
        (node(), id()).prop_map(|(node, id)| deregister(node, id)),
        (pick(&["m", "n"]), pick(&["s", "t"])).prop_map(|(node, id)| host_session(node, id)),
    ]
}
