//! The state that etcd cannot read at a revision: leases, users, roles and the authentication
//! status.

use std::collections::{BTreeMap, BTreeSet};

use api::etcd::{
    AuthRequest, Empty, LeaseLeasesResponse, RoleRequest, RoleResponse, RolesResponse,
    UsersResponse, method,
};

use super::error::MigrationError;
use super::etcd::Etcd;
use super::schema;
use crate::store::{LeaseId, Permission, Store};

/// The role that has every permission. For it, etcd 3.5 reports that instead of the stored ones.
const ROOT: &str = "root";

#[derive(Clone, Debug, Default)]
pub(super) struct Inventory {
    pub(super) leases: BTreeSet<LeaseId>,
    /// The roles of each user.
    pub(super) users: BTreeMap<String, BTreeSet<String>>,
    pub(super) roles: BTreeMap<String, Vec<Permission>>,
    pub(super) is_auth_enabled: bool,
    /// Counts the changes of users, roles and passwords. 0 if etcd does not report it.
    pub(super) auth_revision: u64,
}

impl Inventory {
    pub(super) async fn read(etcd: &Etcd<'_>) -> Result<Self, MigrationError> {
        let mut inventory = Self::default();
        let UsersResponse { users, .. } =
            etcd.call("list the users of", method::USER_LIST, Empty {}).await?;
        for name in users {
            let request = AuthRequest { name: name.clone(), ..AuthRequest::default() };
            if let Some(RolesResponse { roles, .. }) = etcd.get(method::USER_GET, request).await? {
                inventory.users.insert(name, roles.into_iter().collect());
            }
        }
        let RolesResponse { roles, .. } =
            etcd.call("list the roles of", method::ROLE_LIST, Empty {}).await?;
        for role in roles {
            let request = RoleRequest(AuthRequest { role: role.clone(), ..AuthRequest::default() });
            if let Some(RoleResponse { perm, .. }) = etcd.get(method::ROLE_GET, request).await? {
                inventory.add_role(role, schema::permissions(perm));
            }
        }
        let LeaseLeasesResponse { leases, .. } =
            etcd.call("list the leases of", method::LEASE_LEASES, Empty {}).await?;
        inventory.leases = leases.iter().map(|lease| LeaseId(lease.id.0)).collect();
        let status = etcd.auth_status().await?;
        Ok(Self {
            is_auth_enabled: status.enabled,
            auth_revision: status.auth_revision.0,
            ..inventory
        })
    }

    pub(super) fn of(store: &Store) -> Self {
        let auth = &store.auth;
        let roles_of = |name: &str| Some((name.to_owned(), auth.user(name)?.roles.clone()));
        let mut inventory = Self {
            leases: store.leases.by_deadline().map(|lease| lease.id).collect(),
            users: auth.users().filter_map(roles_of).collect(),
            is_auth_enabled: auth.is_enabled(),
            ..Self::default()
        };
        for role in auth.roles() {
            inventory.add_role(role.to_owned(), auth.role(role).unwrap_or_default().to_vec());
        }
        inventory
    }

    fn add_role(&mut self, name: String, permissions: Vec<Permission>) {
        let permissions = if name == ROOT { Vec::new() } else { permissions };
        self.roles.insert(name, permissions);
    }
}
