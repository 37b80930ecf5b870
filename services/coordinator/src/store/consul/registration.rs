//! Registration and deregistration of nodes, instances and checks.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::check::{Check, CheckKind};
use super::draft::{Draft, Owner};
use super::error::ConsulError;
use super::instance::{Instance, Routing, Service};
use super::keys;
use super::node::{AGENT, NodeDefinition};
use super::takeover::Takeover;
use super::timers::Timer;

/// The checks of an instance or node share one record, which every status change rewrites.
const MAX_CHECKS: usize = 256;

/// A registration through the agent API or the catalog API. It applies its parts in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatalogRegistration {
    /// The stored name of the node.
    pub(crate) node: String,
    /// Creates the node, or replaces its definition.
    pub(crate) definition: Option<NodeDefinition>,
    /// An existing node keeps its definition.
    pub(crate) keeps_node: bool,
    pub(crate) service: Option<Service>,
    pub(crate) checks: Vec<CheckRegistration>,
    /// The instance loses the checks that this registration does not list.
    pub(crate) replaces_checks: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckRegistration {
    /// Empty for a check of the node.
    pub(crate) service_id: String,
    pub(crate) check: Check,
}

/// The part of a node that a deregistration removes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Removal {
    /// The node with its instances, checks and sessions.
    Node,
    Service(String),
    Check(String),
}

impl Draft<'_> {
    /// Applies [`RegisterV8`](super::ConsulCommand::RegisterV8).
    pub(super) fn register_v8(
        &mut self,
        mut registration: CatalogRegistration,
        is_host: bool,
    ) -> Result<Option<Takeover>, ConsulError> {
        let node = registration.node.clone();
        self.adds_routing = true;
        if is_host && let Some(host) = registration.definition.take() {
            self.add_host(&node, host)?;
        }
        let takeover = if node == AGENT { self.free_ids(&registration)? } else { None };
        // Which checks are new can only be determined before the registration is applied.
        let mut registered_checks = Vec::new();
        for CheckRegistration { check, .. } in &registration.checks {
            if check.kind != CheckKind::Maintenance {
                let is_new = self.find_check(&node, &check.id).is_none();
                registered_checks.push((check.id.clone(), is_new));
            }
        }
        self.register(registration)?;
        for (id, is_new) in registered_checks {
            let Some((Owner::Instance(key), check)) = self.find_check(&node, &id) else { continue };
            if !check.is_critical() {
                continue;
            }
            // A client that registers again is alive, so its instance gets the full time again.
            let after_ms = check.deregister_after_ms;
            if after_ms > 0 {
                self.start_timer(Timer::deregistration(&node, &id), after_ms);
            }
            if is_new && let Some(instance) = self.instance_mut(&key) {
                instance.routing = Some(Routing { has_passed: false, ..Routing::default() });
            }
        }
        Ok(takeover)
    }

    pub(super) fn register(
        &mut self,
        registration: CatalogRegistration,
    ) -> Result<(), ConsulError> {
        let CatalogRegistration { node, definition, keeps_node, service, checks, replaces_checks } =
            registration;
        let existing = self.node(&node).map(|node| &node.definition);
        if let Some(definition) = definition
            && existing.is_none_or(|existing| !keeps_node && *existing != definition)
        {
            self.may_change(&Owner::Node(node.clone()))?;
            let revision = self.revision;
            let node = self.node_mut(&node);
            node.definition = definition;
            node.modify_index = revision;
        }
        if let Some(service) = service {
            let owner = self.register_instance(&node, service)?;
            let is_listed = |old: &Check| checks.iter().any(|new| new.check.id == old.id);
            self.checks_mut(&owner).retain(|old| !replaces_checks || is_listed(old));
        }
        for check in checks {
            self.register_check(&node, check)?;
        }
        Ok(())
    }

    /// An instance that registers again keeps its checks, also under another service name.
    fn register_instance(&mut self, node: &str, service: Service) -> Result<Owner, ConsulError> {
        let key = keys::instance(&service.name, node, &service.id);
        self.may_change(&Owner::Instance(key.clone()))?;
        let old = self.find_instance(node, &service.id).filter(|old| !old.is_native).cloned();
        if let Some(old) = &old {
            self.may_change(&Owner::Instance(old.key.clone()))?;
            self.instances.insert(old.key.clone(), None);
        }
        let created = || Instance { create_index: self.revision, ..Instance::default() };
        let node = node.to_owned();
        let old = old.unwrap_or_else(created);
        let instance = Instance { key: key.clone(), node, service, ..old };
        self.instances.insert(key.clone(), Some(instance));
        Ok(Owner::Instance(key))
    }

    pub(super) fn register_check(
        &mut self,
        node: &str,
        CheckRegistration { service_id, mut check }: CheckRegistration,
    ) -> Result<(), ConsulError> {
        let owner = match self.find_instance(node, &service_id) {
            _ if service_id.is_empty() => Owner::Node(node.to_owned()),
            None => return Err(ConsulError::UnknownService(service_id)),
            Some(found) if found.is_native => return Err(ConsulError::NativeInstance(service_id)),
            Some(found) => Owner::Instance(found.key.clone()),
        };
        self.may_change(&owner)?;
        check.create_index = self.revision;
        check.modify_index = self.revision;
        let old = self.find_check(node, &check.id).filter(|(owner, _)| !self.is_native(owner));
        if let Some((old_owner, old)) = old {
            check = updated(old, check);
            if old_owner != owner {
                self.may_change(&old_owner)?;
                self.checks_mut(&old_owner).retain(|old| old.id != check.id);
            }
        }
        if let CheckKind::Ttl { ttl_ms } = check.kind {
            self.start_timer(Timer::check_ttl(node, &check.id), ttl_ms);
        }
        let checks = self.checks_mut(&owner);
        match checks.binary_search_by(|other| other.id.cmp(&check.id)) {
            Ok(at) => checks[at] = check,
            Err(_) if checks.len() >= MAX_CHECKS => {
                return Err(ConsulError::TooManyChecks(MAX_CHECKS));
            }
            Err(at) => checks.insert(at, check),
        }
        Ok(())
    }

    /// Returns false if there was nothing to remove.
    pub(super) fn deregister(
        &mut self,
        node: &str,
        removal: &Removal,
    ) -> Result<bool, ConsulError> {
        match removal {
            Removal::Node if !self.has_node(node) => return Ok(false),
            Removal::Node => self.remove_node(node)?,
            Removal::Service(id) => {
                let Some(instance) = self.find_instance(node, id) else { return Ok(false) };
                self.remove_instance(instance.key.clone())?;
            }
            Removal::Check(id) => {
                let Some((owner, _)) = self.find_check(node, id) else { return Ok(false) };
                self.may_change(&owner)?;
                self.reject_native(&owner)?;
                self.checks_mut(&owner).retain(|check| check.id != *id);
            }
        }
        Ok(true)
    }

    fn remove_instance(&mut self, key: Bytes) -> Result<(), ConsulError> {
        self.may_change(&Owner::Instance(key.clone()))?;
        self.instances.insert(key, None);
        Ok(())
    }

    fn remove_node(&mut self, node: &str) -> Result<(), ConsulError> {
        self.may_change(&Owner::Node(node.to_owned()))?;
        let catalog = self.catalog();
        for instance in catalog.instances_on(node, None) {
            self.remove_instance(instance.key.clone())?;
        }
        for session_id in catalog.sessions_on(node) {
            self.end_session(session_id);
        }
        self.nodes.insert(node.to_owned(), None);
        Ok(())
    }

    fn is_native(&self, owner: &Owner) -> bool {
        self.reject_native(owner).is_err()
    }

    /// The check of a native instance follows from its registration and cannot be changed by itself.
    pub(super) fn reject_native(&self, owner: &Owner) -> Result<(), ConsulError> {
        let Owner::Instance(key) = owner else { return Ok(()) };
        match self.instance(key).filter(|instance| instance.is_native) {
            Some(instance) => Err(ConsulError::NativeInstance(instance.service.id.clone())),
            None => Ok(()),
        }
    }
}

/// Returns the check that results from registering `new` over `old`. A check whose status does not
/// come from its registration keeps that status.
fn updated(old: &Check, new: Check) -> Check {
    let is_run = |check: &Check| matches!(check.kind, CheckKind::Ttl { .. } | CheckKind::Probe(_));
    let mut check = Check { create_index: old.create_index, ..new };
    if is_run(old) && is_run(&check) {
        check.status = old.status;
        check.output = old.output.clone();
    }
    let is_in_maintenance = old.kind == CheckKind::Maintenance && check.kind == old.kind;
    // Registering the same check again changes no index.
    let is_unchanged = *old == Check { modify_index: old.modify_index, ..check.clone() };
    if is_in_maintenance || is_unchanged {
        return old.clone();
    }
    check
}
