//! Role-based access control (RBAC), as in etcd: users, roles, permissions and tokens.
//!
//! All of this state is replicated. A write is authorized when it is applied, so revoking a
//! permission affects every later write in the log. A read is authorized against the snapshot that
//! serves it.
//!
//! **Invariant:** the store contains only hashes of passwords and tokens.

mod authorize;
mod command;
mod facade;
mod missing;
mod password;
mod permission;
mod token;

use std::collections::BTreeSet;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub(crate) use authorize::{Author, Identity, Subject};
pub use authorize::{Denied, Granted};
pub use command::{AuthCommand, AuthError};
pub use facade::{Actor, Caller};
use missing::Needed;
pub use password::PasswordHash;
pub(crate) use password::{BCRYPT_HASH_BYTES, BcryptError};
pub use permission::{Access, Permission, PermissionKind};
pub(crate) use token::LoginToken;
pub use token::TokenDigest;
use token::{Token, Tokens};

use super::ids::KeyRange;

/// The name of the user that must exist to enable authentication, and of the role that has every
/// permission.
pub(super) const ROOT: &str = "root";

/// The authentication and authorization state.
#[derive(Clone, Debug)]
pub struct Auth {
    enabled: bool,
    /// Counts the changes of users, roles and permissions.
    revision: u64,
    users: OrdMap<String, User>,
    /// The permissions of each role, sorted by the start of their range and then by age.
    roles: OrdMap<String, Vec<Permission>>,
    tokens: Tokens,
}

/// The version of the authorization state. It changes whenever any client's permissions may have
/// changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights {
    enabled: bool,
    revision: u64,
}

impl Rights {
    /// Returns true if this version is older than `other`.
    #[must_use]
    pub const fn precede(self, other: Self) -> bool {
        self.revision < other.revision
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// `None` if the user cannot authenticate with a password.
    pub password: Option<PasswordHash>,
    /// The auth revision at which the password was set.
    pub password_revision: u64,
    pub roles: BTreeSet<String>,
}

/// The form of [`Auth`] in a snapshot.
#[derive(Serialize, Deserialize)]
pub(super) struct AuthImage {
    enabled: bool,
    revision: u64,
    users: Vec<(String, User)>,
    roles: Vec<(String, Vec<Permission>)>,
    tokens: Vec<(TokenDigest, Token)>,
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: 1,
            users: OrdMap::new(),
            roles: OrdMap::new(),
            tokens: Tokens::default(),
        }
    }
}

impl Auth {
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.enabled
    }

    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    #[must_use]
    pub const fn rights(&self) -> Rights {
        Rights { enabled: self.enabled, revision: self.revision }
    }

    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Returns the user names in sorted order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    #[must_use]
    pub fn role(&self, name: &str) -> Option<&[Permission]> {
        self.roles.get(name).map(Vec::as_slice)
    }

    /// Returns the role names in sorted order.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(String::as_str)
    }

    pub(super) fn apply(&mut self, command: AuthCommand, now_ms: u64) -> Result<(), AuthError> {
        match command {
            AuthCommand::Enable => return self.enable(),
            AuthCommand::Disable if !self.enabled => return Ok(()),
            AuthCommand::Disable => {
                self.enabled = false;
                self.tokens.clear();
            }
            AuthCommand::AddUser { name, password } => self.add_user(name, password)?,
            AuthCommand::DeleteUser { name } => self.delete_user(&name)?,
            AuthCommand::SetPassword { name, password } => self.set_password(&name, password)?,
            AuthCommand::GrantRole { user, role } => {
                if !self.grant_role(&user, role)? {
                    return Ok(());
                }
            }
            AuthCommand::RevokeRole { user, role } => self.revoke_role(&user, &role)?,
            AuthCommand::AddRole { name } => self.add_role(name)?,
            AuthCommand::DeleteRole { name } => self.delete_role(&name)?,
            AuthCommand::GrantPermission { role, permission } => {
                self.grant_permission(&role, permission)?;
            }
            AuthCommand::RevokePermission { role, range } => {
                self.revoke_permission(&role, &range)?;
            }
            AuthCommand::Issue { user, password_revision, token, ttl_ms } => {
                return self.issue(user, password_revision, token, ttl_ms, now_ms);
            }
            AuthCommand::Refresh { tokens } => {
                for token in tokens {
                    self.tokens.refresh(token, now_ms);
                }
                return Ok(());
            }
        }
        self.revision += 1;
        Ok(())
    }

    fn enable(&mut self) -> Result<(), AuthError> {
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        if !root.roles.contains(ROOT) {
            return Err(AuthError::NoRootRole);
        }
        self.enabled = true;
        Ok(())
    }

    fn add_user(&mut self, name: String, password: Option<PasswordHash>) -> Result<(), AuthError> {
        if name.is_empty() {
            return Err(AuthError::UserNameEmpty);
        }
        if self.users.contains_key(&name) {
            return Err(AuthError::UserExists);
        }
        let password_revision = self.revision + 1;
        self.users.insert(name, User { password, password_revision, roles: BTreeSet::new() });
        Ok(())
    }

    fn delete_user(&mut self, name: &str) -> Result<(), AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::RootNeeded);
        }
        self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        self.tokens.revoke(name);
        Ok(())
    }

    fn set_password(
        &mut self,
        name: &str,
        password: Option<PasswordHash>,
    ) -> Result<(), AuthError> {
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        user.password = password;
        user.password_revision = self.revision + 1;
        self.tokens.revoke(name);
        Ok(())
    }

    /// Returns false if the user already has the role.
    fn grant_role(&mut self, user: &str, role: String) -> Result<bool, AuthError> {
        let user = self.users.get_mut(user).ok_or(AuthError::UserNotFound)?;
        // The root role can be granted without having been added.
        if role != ROOT && !self.roles.contains_key(&role) {
            return Err(AuthError::RoleNotFound);
        }
        Ok(user.roles.insert(role))
    }

    fn revoke_role(&mut self, user: &str, role: &str) -> Result<(), AuthError> {
        if self.enabled && user == ROOT && role == ROOT {
            return Err(AuthError::RootNeeded);
        }
        let user = self.users.get_mut(user).ok_or(AuthError::UserNotFound)?;
        if user.roles.remove(role) { Ok(()) } else { Err(AuthError::RoleNotGranted) }
    }

    fn add_role(&mut self, name: String) -> Result<(), AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleNameEmpty);
        }
        if self.roles.contains_key(&name) {
            return Err(AuthError::RoleExists);
        }
        self.roles.insert(name, Vec::new());
        Ok(())
    }

    fn delete_role(&mut self, name: &str) -> Result<(), AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::RootNeeded);
        }
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        let holders: Vec<String> = self
            .users
            .iter()
            .filter(|(_, user)| user.roles.contains(name))
            .map(|(holder, _)| holder.clone())
            .collect();
        for holder in holders {
            if let Some(user) = self.users.get_mut(&holder) {
                user.roles.remove(name);
            }
        }
        Ok(())
    }

    /// Grants a permission, replacing an existing one for the same range.
    fn grant_permission(&mut self, role: &str, permission: Permission) -> Result<(), AuthError> {
        let permissions = self.roles.get_mut(role).ok_or(AuthError::RoleNotFound)?;
        if let Some(same) =
            permissions.iter_mut().find(|existing| existing.range == permission.range)
        {
            same.kind = permission.kind;
            return Ok(());
        }
        let at = permissions
            .partition_point(|existing| existing.range.start() <= permission.range.start());
        permissions.insert(at, permission);
        Ok(())
    }

    fn revoke_permission(&mut self, role: &str, range: &KeyRange) -> Result<(), AuthError> {
        let permissions = self.roles.get_mut(role).ok_or(AuthError::RoleNotFound)?;
        let at = permissions.iter().position(|existing| existing.range == *range);
        permissions.remove(at.ok_or(AuthError::PermissionNotGranted)?);
        Ok(())
    }

    fn issue(
        &mut self,
        name: String,
        password_revision: u64,
        token: TokenDigest,
        ttl_ms: u64,
        now_ms: u64,
    ) -> Result<(), AuthError> {
        if !self.enabled {
            return Err(AuthError::NotEnabled);
        }
        let user = self.users.get(&name).ok_or(AuthError::Changed)?;
        if user.password_revision != password_revision {
            return Err(AuthError::Changed);
        }
        self.tokens.issue(token, name, ttl_ms, now_ms);
        Ok(())
    }

    /// Extends the lifetime of the token that sent a command.
    pub(super) fn record_use(&mut self, author: Author<'_>, now_ms: u64) {
        if let Author::Token(token) = author
            && self.needs_refresh(token, now_ms)
        {
            self.tokens.refresh(token, now_ms);
        }
    }

    /// Returns a clone without tokens and password hashes, for comparing members.
    pub(super) fn without_secrets(&self) -> Self {
        let mut clone = self.clone();
        clone.tokens.clear();
        let names: Vec<String> = self.users().map(str::to_owned).collect();
        for name in names {
            if let Some(user) = clone.users.get_mut(&name) {
                user.password = None;
            }
        }
        clone
    }

    /// Returns true if users, roles and permissions were never changed.
    pub(crate) fn is_new(&self) -> bool {
        self.revision == Self::default().revision
    }

    pub(super) fn has_bcrypt_hash(&self) -> bool {
        self.users.values().filter_map(|user| user.password.as_ref()).any(PasswordHash::is_bcrypt)
    }

    /// Returns the state that another system had at `revision`. Each role's permissions must be
    /// sorted by the start of their range, with one permission per range.
    pub(crate) fn imported(
        enabled: bool,
        revision: u64,
        users: Vec<(String, User)>,
        roles: Vec<(String, Vec<Permission>)>,
    ) -> Self {
        // A snapshot omits the state if it is at the first revision.
        let is_changed = !users.is_empty() || !roles.is_empty();
        let revision = revision.max(Self::default().revision + u64::from(is_changed));
        Self::from_image(AuthImage { enabled, revision, users, roles, tokens: Vec::new() })
    }

    /// Revokes all tokens, which must not be valid in a restored cluster.
    pub(super) fn forget_tokens(&mut self) {
        self.tokens.clear();
    }

    pub(super) fn image(&self) -> AuthImage {
        AuthImage {
            enabled: self.enabled,
            revision: self.revision,
            users: self.users.iter().map(|(name, user)| (name.clone(), user.clone())).collect(),
            roles: self.roles.iter().map(|(name, role)| (name.clone(), role.clone())).collect(),
            tokens: self.tokens.image(),
        }
    }

    pub(super) fn from_image(image: AuthImage) -> Self {
        Self {
            enabled: image.enabled,
            revision: image.revision,
            users: image.users.into_iter().collect(),
            roles: image.roles.into_iter().collect(),
            tokens: Tokens::from_image(image.tokens),
        }
    }
}
