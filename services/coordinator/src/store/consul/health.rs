//! Status changes of checks, expiry of timers, and the consequences of both.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::check::{Check, CheckKind, Health, ProbeDefinition};
use super::draft::{Draft, Owner};
use super::error::ConsulError;
use super::instance::{Instance, Routing};
use super::node::{AGENT, Node};
use super::timers::{CheckKey, Timer};

/// Maximum timers, and maximum invalid sessions, that one command processes.
const MAX_EXPIRED: usize = 500;
const TTL_EXPIRED: &str = "TTL expired";

/// A new result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckUpdate {
    pub(crate) id: String,
    pub(crate) status: Health,
    pub(crate) output: String,
    pub(crate) source: UpdateSource,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum UpdateSource {
    /// The client of a TTL check.
    Heartbeat,
    /// The leader. The result is discarded if the check has another definition by now.
    Probe(Box<ProbeDefinition>),
}

impl Check {
    /// Returns true if this TTL check is critical because its heartbeats have stopped.
    pub(super) fn has_expired(&self) -> bool {
        self.is_critical() && self.output.starts_with(TTL_EXPIRED)
    }
}

impl Draft<'_> {
    /// A change of only the output is stored after `output_delay_ms`, so that it wakes no query.
    pub(super) fn update_check(
        &mut self,
        node: &str,
        update: CheckUpdate,
        output_delay_ms: u64,
    ) -> Result<(), ConsulError> {
        let CheckUpdate { id, status, output, source } = update;
        let Some((owner, check)) = self.find_check(node, &id) else {
            return Err(ConsulError::UnknownCheck(id));
        };
        self.may_change(&owner)?;
        self.reject_native(&owner)?;
        let has_status = check.status == status;
        let has_output = check.output == output;
        let may_defer = has_status && output_delay_ms > 0 && !check.has_expired();
        match (source, &check.kind) {
            (UpdateSource::Heartbeat, CheckKind::Ttl { ttl_ms }) => {
                self.start_timer(Timer::check_ttl(node, &id), *ttl_ms);
            }
            (UpdateSource::Heartbeat, _) => return Err(ConsulError::NoTtl(id)),
            (UpdateSource::Probe(probed), CheckKind::Probe(current)) if probed == *current => {}
            (UpdateSource::Probe(_), _) => return Ok(()),
        }
        let key = CheckKey::new(node, &id);
        if has_status && has_output {
            self.cancel_timer(Timer::Output(key));
        } else if may_defer {
            let timer = Timer::Output(key.clone());
            if self.deadline_ms(&timer).is_none() {
                self.start_timer(timer, output_delay_ms);
            }
            self.deferred_output = Some((key, output));
        } else {
            self.set_status(&owner, key, status, output);
        }
        Ok(())
    }

    fn set_status(&mut self, owner: &Owner, key: CheckKey, status: Health, output: String) {
        let revision = self.revision;
        if let Some(check) = self.checks_mut(owner).iter_mut().find(|check| check.id == key.id) {
            check.status = status;
            check.output = output;
            check.modify_index = revision;
        }
        self.cancel_timer(Timer::Output(key));
    }

    pub(super) fn expire(&mut self) -> Result<(), ConsulError> {
        let store = self.store;
        store.auth.check_root(self.identity)?;
        let due = store.timers.iter().take_while(|(at_ms, _)| *at_ms <= store.now_ms());
        let due: Vec<_> = due.take(MAX_EXPIRED).map(|(_, timer)| timer).collect();
        // All are canceled first, because one that fires can restart another.
        for timer in &due {
            self.cancel_timer(Timer::clone(timer));
        }
        for timer in due {
            match timer {
                Timer::Session(id) => self.end_session(id),
                Timer::CheckTtl(id) => self.expire_ttl(AGENT, id),
                Timer::HostCheckTtl(key) => self.expire_ttl(&key.node, &key.id),
                Timer::Deregistration(id) => self.remove_critical_instance(AGENT, id),
                Timer::HostDeregistration(key) => self.remove_critical_instance(&key.node, &key.id),
                Timer::Output(key) => self.store_output(key),
                Timer::LockDelay(_) => {}
            }
        }
        for id in self.catalog().invalid_sessions().take(MAX_EXPIRED) {
            self.end_session(id);
        }
        Ok(())
    }

    fn expire_ttl(&mut self, node: &str, id: &str) {
        let Some((owner, check)) = self.find_check(node, id) else { return };
        if check.has_expired() || !matches!(check.kind, CheckKind::Ttl { .. }) {
            return;
        }
        let output = match self.store.timers.deferred_output(node, id).unwrap_or(&check.output) {
            "" => TTL_EXPIRED.to_owned(),
            last => format!("{TTL_EXPIRED} (last output before timeout follows): {last}"),
        };
        self.set_status(&owner, CheckKey::new(node, id), Health::Critical, output);
    }

    fn store_output(&mut self, key: &CheckKey) {
        if let Some((owner, check)) = self.find_check(&key.node, &key.id)
            && !check.has_expired()
            && let Some(output) = self.store.timers.deferred_output(&key.node, &key.id)
        {
            self.set_status(&owner, key.clone(), check.status, output.to_owned());
        }
    }

    fn remove_critical_instance(&mut self, node: &str, id: &str) {
        if let Some((Owner::Instance(key), check)) = self.find_check(node, id)
            && is_due_for_deregistration(check)
        {
            self.instances.insert(key, None);
        }
    }

    /// Adds everything that follows from the pending nodes and instances.
    pub(super) fn derive_health(&mut self) {
        for CheckKey { node, id } in self.affected_checks() {
            self.follow_check(&node, &id);
        }
        self.include_instances_of_changed_nodes();
        // The instances are taken out of the draft, so that it can be read while they change.
        let mut instances = std::mem::take(&mut self.instances);
        for instance in instances.values_mut().flatten().filter(|instance| !instance.is_native) {
            self.derive_instance(instance);
        }
        self.instances = instances;
    }

    /// Updates the fields of an instance that follow from its checks and from its node.
    fn derive_instance(&self, instance: &mut Instance) {
        let node = self.node(&instance.node);
        let own_critical = instance.checks.iter().find(|check| check.is_critical());
        let critical = own_critical.or_else(|| node.and_then(Node::critical_check));
        instance.failure = critical.map(|check| format!("check `{}` is critical", check.id));

        if self.adds_routing || instance.routing.is_some() {
            // An instance that has passed once keeps that mark, even if a check fails later.
            let has_passed = instance.routing.is_none_or(|routing| routing.has_passed)
                || Routing::of(instance.checks.iter()).has_passed;
            let checks = node.into_iter().flat_map(|node| &node.checks).chain(&instance.checks);
            instance.routing = Some(Routing { has_passed, ..Routing::of(checks) });
        }

        // On the agent's node, an implied address is that of the client that registered.
        if let Some(node) = node
            && instance.service.is_address_implied
            && instance.node != AGENT
        {
            instance.service.address.clone_from(&node.definition.address);
        }

        // A change of health alone does not move the index of the definition.
        let old = self.catalog().instance(&instance.key).filter(|old| !old.is_native);
        if old.is_none_or(|old| old.service != instance.service) {
            instance.modify_index = self.revision;
        }
    }

    /// Returns the checks that the pending changes add, change or remove.
    fn affected_checks(&self) -> BTreeSet<CheckKey> {
        let catalog = self.catalog();
        let mut affected = BTreeSet::new();
        let mut add_differences = |node: &str, old: &[Check], new: &[Check]| {
            let only_in_old = old.iter().filter(|check| !new.contains(check));
            let only_in_new = new.iter().filter(|check| !old.contains(check));
            for check in only_in_old.chain(only_in_new) {
                affected.insert(CheckKey::new(node, &check.id));
            }
        };
        for (name, new) in &self.nodes {
            let old_checks = catalog.node(name).map(|node| node.checks.as_slice());
            let new_checks = new.as_ref().map(|node| node.checks.as_slice());
            add_differences(name, old_checks.unwrap_or_default(), new_checks.unwrap_or_default());
        }
        for (key, new) in &self.instances {
            let old = catalog.instance(key).map(AsRef::as_ref);
            let Some(instance) = new.as_ref().or(old) else { continue };
            let old_checks = old.map(|instance| instance.checks.as_slice());
            let new_checks = new.as_ref().map(|instance| instance.checks.as_slice());
            add_differences(
                &instance.node,
                old_checks.unwrap_or_default(),
                new_checks.unwrap_or_default(),
            );
        }
        affected
    }

    /// Brings the sessions and timers of a check in line with its new state.
    fn follow_check(&mut self, node: &str, id: &str) {
        let found = self.find_check(node, id);
        let check = found.as_ref().map(|(_, check)| *check);
        let has_failed = check.is_none_or(Check::is_critical);
        let has_ttl = check.is_some_and(|check| matches!(check.kind, CheckKind::Ttl { .. }));
        let deregister_after_ms = match found {
            Some((Owner::Instance(_), check)) if is_due_for_deregistration(check) => {
                Some(check.deregister_after_ms)
            }
            _ => None,
        };
        if has_failed {
            for session in self.catalog().sessions_of_check(node, id) {
                self.end_session(session);
            }
        }
        if !has_ttl {
            self.cancel_timer(Timer::check_ttl(node, id));
            self.cancel_timer(Timer::Output(CheckKey::new(node, id)));
        }
        let timer = Timer::deregistration(node, id);
        match deregister_after_ms {
            Some(_) if self.deadline_ms(&timer).is_some() => {}
            Some(after_ms) => self.start_timer(timer, after_ms),
            None => self.cancel_timer(timer),
        }
    }

    /// An instance stores its node's address and health, because gateways read only instances.
    fn include_instances_of_changed_nodes(&mut self) {
        let catalog = self.catalog();
        let mut keys = Vec::new();
        let status = |node: Option<&Node>| {
            let address = node.map(|node| node.definition.address.clone()).unwrap_or_default();
            (address, node.and_then(Node::critical_check).map(|check| check.id.clone()))
        };
        let routing =
            |node: Option<&Node>| Routing::of(node.into_iter().flat_map(|node| &node.checks));
        for (name, new) in &self.nodes {
            let old = catalog.node(name).map(AsRef::as_ref);
            let new = new.as_ref();
            let has_new_status = status(old) != status(new);
            if has_new_status || routing(old) != routing(new) {
                let instances = catalog.instances_on(name, None).filter(|instance| {
                    !instance.is_native
                        && (has_new_status || self.adds_routing || instance.routing.is_some())
                });
                keys.extend(instances.map(|instance| instance.key.clone()));
            }
        }
        // `instance_mut` adds a stored instance to the pending ones.
        for key in keys {
            self.instance_mut(&key);
        }
    }
}

fn is_due_for_deregistration(check: &Check) -> bool {
    check.is_critical() && check.deregister_after_ms > 0
}
