//! Commands that change users, roles, permissions and tokens, and their errors.

use serde::{Deserialize, Serialize};

use super::super::ids::KeyRange;
use super::password::PasswordHash;
use super::permission::Permission;
use super::token::TokenDigest;

/// A change to the authentication state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthCommand {
    Enable,
    Disable,
    AddUser {
        name: String,
        password: Option<PasswordHash>,
    },
    DeleteUser {
        name: String,
    },
    SetPassword {
        name: String,
        password: Option<PasswordHash>,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    AddRole {
        name: String,
    },
    DeleteRole {
        name: String,
    },
    GrantPermission {
        role: String,
        permission: Permission,
    },
    RevokePermission {
        role: String,
        range: KeyRange,
    },
    /// Issues a token, unless the password has changed since `password_revision`.
    Issue {
        user: String,
        password_revision: u64,
        token: TokenDigest,
        ttl_ms: u64,
    },
    /// Extends the lifetime of tokens that were used for reads.
    Refresh {
        tokens: Vec<TokenDigest>,
    },
}

impl AuthCommand {
    pub(in crate::store) const fn sets_bcrypt_hash(&self) -> bool {
        matches!(
            self,
            Self::AddUser { password: Some(hash), .. } | Self::SetPassword { password: Some(hash), .. }
                if hash.is_bcrypt()
        )
    }
}

/// The reason why an [`AuthCommand`] was rejected. The store is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    #[error("authentication is not enabled")]
    NotEnabled,
    #[error("the user `root` does not exist; add it first")]
    NoRootUser,
    #[error("the user `root` does not have the role `root`; grant it first")]
    NoRootRole,
    #[error("the user name is empty")]
    UserNameEmpty,
    #[error("the role name is empty")]
    RoleNameEmpty,
    #[error("the user already exists")]
    UserExists,
    #[error("the user does not exist")]
    UserNotFound,
    #[error("the role already exists")]
    RoleExists,
    #[error("the role does not exist")]
    RoleNotFound,
    #[error("the user does not have this role")]
    RoleNotGranted,
    #[error("the role does not have this permission")]
    PermissionNotGranted,
    #[error(
        "the user `root` and its role `root` cannot be removed while authentication is enabled"
    )]
    RootNeeded,
    #[error("the user was changed during authentication; authenticate again")]
    Changed,
}
