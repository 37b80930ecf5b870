//! Authentication and role-based access control messages: `/v3/auth/*`.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

use super::Header;
use super::codec::{Blob, Enum, Uint, is_default, nullable, proto_enum};

/// A request about a user, a role or both. Each operation describes which fields it uses.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct AuthRequest {
    /// User name, or the role name in `/v3/auth/role/add`.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    /// User name in `/v3/auth/user/grant`.
    #[serde(deserialize_with = "nullable")]
    pub user: String,
    /// Role name.
    #[serde(deserialize_with = "nullable")]
    pub role: String,
}

/// A user name with a password.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PasswordRequest {
    /// User name.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    /// Password in plain text.
    #[serde(deserialize_with = "nullable")]
    pub password: String,
    /// A bcrypt hash in base64, which is used if `password` is empty.
    #[serde(
        rename = "hashedPassword",
        deserialize_with = "nullable",
        skip_serializing_if = "String::is_empty"
    )]
    pub hashed_password: String,
    /// Options for `/v3/auth/user/add`.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub options: UserOptions,
}

/// Defines a request that has the JSON form and the schema of another, but its own protobuf field
/// numbers.
macro_rules! renumbered {
    (#[doc = $doc:literal] $name:ident($inner:ident)) => {
        #[doc = $doc]
        #[derive(Clone, Default, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl utoipa::PartialSchema for $name {
            fn schema() -> RefOr<Schema> {
                <$inner as utoipa::PartialSchema>::schema()
            }
        }

        impl ToSchema for $name {
            fn name() -> Cow<'static, str> {
                $inner::name()
            }

            fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
                $inner::schemas(schemas);
            }
        }
    };
}

renumbered! {
    /// Request to read or delete the role `role`.
    RoleRequest(AuthRequest)
}

renumbered! {
    /// Request to grant `role` to `user`.
    GrantRoleRequest(AuthRequest)
}

renumbered! {
    /// Request to change the password of the user `name`.
    ChangePasswordRequest(PasswordRequest)
}

/// Options for a new user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct UserOptions {
    /// If true, the user has no password and cannot authenticate with one.
    #[serde(alias = "noPassword", deserialize_with = "nullable")]
    pub no_password: bool,
}

/// Request to grant a permission to a role.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct GrantPermissionRequest {
    /// Role name.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    /// Permission to grant. Required.
    pub perm: Option<PermissionMessage>,
}

/// Request to revoke a permission from a role. The range must match the granted one.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct RevokePermissionRequest {
    /// Role name.
    #[serde(deserialize_with = "nullable")]
    pub role: String,
    /// The key, or the first key of the range.
    pub key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd")]
    pub range_end: Blob,
}

/// Permission on a key or a range of keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PermissionMessage {
    /// Type of access. Default: `READ`.
    #[serde(rename = "permType", alias = "perm_type", skip_serializing_if = "is_default")]
    #[schema(value_type = PermissionKind)]
    pub kind: Enum<PermissionKind>,
    /// The key, or the first key of the range.
    #[serde(skip_serializing_if = "Blob::is_empty")]
    pub key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd", skip_serializing_if = "Blob::is_empty")]
    pub range_end: Blob,
}

proto_enum! {
    /// Type of access that a permission grants.
    PermissionKind {
        Read = "READ",
        Write = "WRITE",
        ReadWrite = "READWRITE",
    }
}

/// Authentication status.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
pub struct AuthStatusResponse {
    /// Response header.
    pub header: Header,
    /// True if authentication is enabled.
    #[serde(skip_serializing_if = "is_default")]
    pub enabled: bool,
    /// Revision of the users, roles and permissions.
    #[serde(rename = "authRevision", skip_serializing_if = "is_default")]
    pub auth_revision: Uint,
}

/// Result of a successful authentication.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct AuthenticateResponse {
    /// Response header.
    #[serde(default)]
    #[schema(required = true)]
    pub header: Header,
    /// Token for the `Authorization` header. It expires after `auth.token_ttl_seconds` without use.
    #[serde(default)]
    #[schema(required = true)]
    pub token: String,
}

/// A list of users.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct UsersResponse {
    /// Response header.
    pub header: Header,
    /// User names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<String>,
}

/// A list of roles.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct RolesResponse {
    /// Response header.
    pub header: Header,
    /// Role names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
}

/// The permissions of a role.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct RoleResponse {
    /// Response header.
    pub header: Header,
    /// Permissions granted to the role.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub perm: Vec<PermissionMessage>,
}
