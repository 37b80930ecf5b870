//! `/v3/auth/*`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Header;
use super::codec::{Blob, Enum, Named, Uint, described, nullable, zero};
use super::kv::key_range;
use crate::store::{KeyRange, Permission, PermissionKind};

/// A request about a user, a role or both. Each operation describes which fields it uses.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct AuthRequest {
    /// User name, or the role name in `/v3/auth/role/add`.
    #[serde(deserialize_with = "nullable")]
    pub(crate) name: String,
    /// User name in `/v3/auth/user/grant`.
    #[serde(deserialize_with = "nullable")]
    pub(crate) user: String,
    /// Role name.
    #[serde(deserialize_with = "nullable")]
    pub(crate) role: String,
}

/// A user name with a password.
#[derive(Clone, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct PasswordRequest {
    /// User name.
    #[serde(deserialize_with = "nullable")]
    pub(crate) name: String,
    /// Password in plain text.
    #[serde(deserialize_with = "nullable")]
    pub(crate) password: String,
    /// Not supported: adding a user or changing a password with it is rejected.
    #[serde(rename = "hashedPassword", deserialize_with = "nullable")]
    pub(crate) hashed_password: String,
    /// Options for `/v3/auth/user/add`.
    #[serde(deserialize_with = "nullable")]
    pub(crate) options: UserOptions,
}

/// Options for a new user.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct UserOptions {
    /// If true, the user has no password and cannot authenticate with one.
    #[serde(alias = "noPassword", deserialize_with = "nullable")]
    pub(crate) no_password: bool,
}

/// Request to grant a permission to a role.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct GrantPermissionRequest {
    /// Role name.
    #[serde(deserialize_with = "nullable")]
    pub(crate) name: String,
    /// Permission to grant. Required.
    pub(crate) perm: Option<PermissionMessage>,
}

/// Request to revoke a permission from a role. The range must match the granted one.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct RevokePermissionRequest {
    /// Role name.
    #[serde(deserialize_with = "nullable")]
    pub(crate) role: String,
    /// The key, or the first key of the range.
    key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd")]
    range_end: Blob,
}

/// Permission on a key or a range of keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct PermissionMessage {
    /// Type of access. Default: `READ`.
    #[serde(rename = "permType", alias = "perm_type", skip_serializing_if = "zero")]
    #[schema(value_type = PermissionKind)]
    kind: Enum<PermissionKind>,
    /// The key, or the first key of the range.
    #[serde(skip_serializing_if = "zero")]
    key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd", skip_serializing_if = "zero")]
    range_end: Blob,
}

described!(PermissionKind = "Type of access that a permission grants.");

impl Named for PermissionKind {
    const VALUES: &[(&'static str, Self)] =
        &[("READ", Self::Read), ("WRITE", Self::Write), ("READWRITE", Self::ReadWrite)];
}

impl RevokePermissionRequest {
    pub(crate) fn range(self) -> KeyRange {
        key_range(self.key.0, self.range_end.0)
    }
}

impl PermissionMessage {
    pub(crate) fn permission(self) -> Permission {
        Permission { kind: self.kind.0, range: key_range(self.key.0, self.range_end.0) }
    }
}

impl From<&Permission> for PermissionMessage {
    fn from(permission: &Permission) -> Self {
        let end = match &permission.range {
            KeyRange::One(_) => bytes::Bytes::new(),
            KeyRange::From(_) => bytes::Bytes::from_static(b"\0"),
            KeyRange::Between { end, .. } => end.clone(),
        };
        Self {
            kind: Enum(permission.kind),
            key: Blob(permission.range.start().clone()),
            range_end: Blob(end),
        }
    }
}

/// Authentication status.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(crate) struct AuthStatusResponse {
    /// Response header.
    pub(crate) header: Header,
    /// True if authentication is enabled.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) enabled: bool,
    /// Revision of the users, roles and permissions.
    #[serde(rename = "authRevision", skip_serializing_if = "zero")]
    pub(crate) auth_revision: Uint,
}

/// Result of a successful authentication.
#[derive(Clone, Serialize, ToSchema)]
pub(crate) struct AuthenticateResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Token for the `Authorization` header. It expires after `auth.token_ttl_seconds` without use.
    pub(crate) token: String,
}

/// A list of users.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct UsersResponse {
    /// Response header.
    pub(crate) header: Header,
    /// User names.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) users: Vec<String>,
}

/// A list of roles.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct RolesResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Role names.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) roles: Vec<String>,
}

/// The permissions of a role.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct RoleResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Permissions granted to the role.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) perm: Vec<PermissionMessage>,
}
