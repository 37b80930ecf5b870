//! Registrations that reuse the IDs of another instance on the agent's node, which all hosts share.
//!
//! **Invariant:** no instance loses a check to another, and none inherits the status of another.

use super::check::{Check, CheckKind};
use super::draft::{Draft, Owner};
use super::error::ConsulError;
use super::node::AGENT;
use super::registration::{CatalogRegistration, CheckRegistration};
use super::timers::{CheckKey, Timer};

/// The reuse of an ID that an instance at another address had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Takeover {
    /// A service ID or a check ID.
    pub(crate) id: String,
    pub(crate) previous_address: String,
}

impl Draft<'_> {
    /// Frees the IDs that a registration on the agent's node is about to use.
    pub(super) fn free_ids(
        &mut self,
        registration: &CatalogRegistration,
    ) -> Result<Option<Takeover>, ConsulError> {
        let mut takeover = None;
        if let Some(service) = &registration.service
            && let Some(old) = self.find_instance(AGENT, &service.id)
            && !old.is_native
            && old.service.address != service.address
        {
            let id = service.id.clone();
            let previous_address = old.service.address.clone();
            takeover = Some(Takeover { id, previous_address });
        }
        let is_replaced = takeover.is_some();
        for CheckRegistration { service_id, check } in &registration.checks {
            let service = registration.service.as_ref().filter(|service| service.id == *service_id);
            let service = service.or_else(|| Some(&self.find_instance(AGENT, service_id)?.service));
            let address = service.map(|service| service.address.clone());
            // The instance registers the check under its own ID again, so drop a renamed copy.
            self.remove_own_check(service_id, &displaced_id(&check.id, service_id))?;
            // The new instance must not inherit the status of the one that it replaces.
            if is_replaced && check.kind != CheckKind::Maintenance {
                self.remove_own_check(service_id, &check.id)?;
            }
            if let Some(displaced) = self.displace_check(&check.id, service_id, address)? {
                takeover = Some(displaced);
            }
        }
        Ok(takeover)
    }

    fn remove_own_check(&mut self, service_id: &str, id: &str) -> Result<(), ConsulError> {
        let instance = self.find_instance(AGENT, service_id).filter(|instance| !instance.is_native);
        match instance.filter(|instance| instance.checks.iter().any(|check| check.id == id)) {
            Some(instance) => self.remove_check(&Owner::Instance(instance.key.clone()), id),
            None => Ok(()),
        }
    }

    fn remove_check(&mut self, owner: &Owner, id: &str) -> Result<(), ConsulError> {
        self.may_change(owner)?;
        self.checks_mut(owner).retain(|check| check.id != id);
        self.cancel_timer(Timer::Output(CheckKey::new(AGENT, id)));
        Ok(())
    }

    /// Renames the check `id` if it belongs to an instance other than `service_id`, which is at
    /// `address`.
    fn displace_check(
        &mut self,
        id: &str,
        service_id: &str,
        address: Option<String>,
    ) -> Result<Option<Takeover>, ConsulError> {
        let Some((Owner::Instance(key), check)) = self.find_check(AGENT, id) else {
            return Ok(None);
        };
        let holder = self
            .instance(&key)
            .filter(|instance| !instance.is_native && instance.service.id != service_id);
        let Some(holder) = holder.map(|instance| &instance.service) else { return Ok(None) };
        let owner = Owner::Instance(key);
        let is_other_host = address.is_some_and(|address| address != holder.address);
        self.may_change(&owner)?;
        if is_other_host && matches!(check.kind, CheckKind::Ttl { .. }) && !check.has_expired() {
            return Err(ConsulError::CheckOfOtherHost(id.to_owned()));
        }
        let takeover = Takeover { id: id.to_owned(), previous_address: holder.address.clone() };
        let check = Check { id: displaced_id(id, &holder.id), ..check.clone() };
        let displaced = CheckRegistration { service_id: holder.id.clone(), check };
        self.remove_check(&owner, id)?;
        self.register_check(AGENT, displaced)?;
        Ok(is_other_host.then_some(takeover))
    }
}

/// Returns the ID under which an instance keeps a check whose ID another instance has taken.
fn displaced_id(check_id: &str, service_id: &str) -> String {
    format!("{check_id}@{service_id}")
}
