//! The Auth service: login, users, roles and permissions.

use api::etcd::{
    AuthRequest, AuthStatusResponse, AuthenticateResponse, ChangePasswordRequest,
    GrantPermissionRequest, GrantRoleRequest, HeaderOnly, PasswordRequest, RevokePermissionRequest,
    RoleRequest, RoleResponse, RolesResponse, Uint, UsersResponse,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::super::App;
use super::super::caller::Peer;
use super::maintenance::admin_snapshot;
use super::protocol::Protocol;
use super::request_body::{Message, NoMessage};
use super::require_leader::EtcdClient;
use super::response::Reply;
use super::{EtcdError, convert, error};
use crate::authn::{AuthenticateError, MAX_PASSWORD_BYTES};
use crate::error::Failure;
use crate::store::{
    AuthCommand, AuthError, BcryptError, Denied, KeyRange, PasswordHash, Permission, PermissionKind,
};

type ChangeResult = Result<Reply<HeaderOnly>, EtcdError>;

async fn change(app: &App, command: AuthCommand) -> ChangeResult {
    app.coordinator().auth(command).await?;
    Ok(app.reply(HeaderOnly { header: app.header_now().await }))
}

pub(super) async fn enable(EtcdClient(app): EtcdClient, _: NoMessage) -> ChangeResult {
    change(&app, AuthCommand::Enable).await
}

pub(super) async fn disable(EtcdClient(app): EtcdClient, _: NoMessage) -> ChangeResult {
    change(&app, AuthCommand::Disable).await
}

pub(super) async fn status(
    EtcdClient(app): EtcdClient,
    _: NoMessage,
) -> Result<Reply<AuthStatusResponse>, EtcdError> {
    let store = app.coordinator().snapshot().await?;
    match app.coordinator().may_administer(&store) {
        // Since etcd 3.7, any client may ask whether it must authenticate.
        Err(Failure::Denied(Denied::NoToken | Denied::Forbidden))
            if app.protocol == Protocol::Grpc => {}
        checked => checked?,
    }
    Ok(app.reply(AuthStatusResponse {
        header: app.header(store.revision()),
        enabled: store.auth.is_enabled(),
        auth_revision: Uint(store.auth.revision()),
    }))
}

pub(super) async fn authenticate(
    EtcdClient(app): EtcdClient,
    Peer(address): Peer,
    Message(request): Message<PasswordRequest>,
) -> Result<Reply<AuthenticateResponse>, EtcdError> {
    let PasswordRequest { name, password, .. } = request;

    let token =
        app.authenticator().authenticate(app.coordinator(), address, &name, &password).await?;
    Ok(app.reply(AuthenticateResponse { header: app.header_now().await, token }))
}

pub(super) async fn user_add(
    EtcdClient(app): EtcdClient,
    Message(request): Message<PasswordRequest>,
) -> ChangeResult {
    let password = new_password(&app, &request, request.options.no_password).await?;
    change(&app, AuthCommand::AddUser { name: request.name, password }).await
}

pub(super) async fn user_change_password(
    EtcdClient(app): EtcdClient,
    Message(ChangePasswordRequest(request)): Message<ChangePasswordRequest>,
) -> ChangeResult {
    let password = new_password(&app, &request, false).await?;
    change(&app, AuthCommand::SetPassword { name: request.name, password }).await
}

/// Parses `hashedPassword`, which is a bcrypt hash in base64.
fn parse_hashed_password(encoded: &str) -> Result<PasswordHash, EtcdError> {
    let text = STANDARD.decode(encoded.split_ascii_whitespace().collect::<String>());
    let text = text.map_err(|_invalid| BcryptError::Malformed);
    text.and_then(|text| PasswordHash::parse_bcrypt(&text)).map_err(|reason| {
        EtcdError::malformed(format_args!(
            "hashedPassword must be the base64 encoding of a bcrypt hash: {reason}"
        ))
    })
}

/// Hashes a password, after checking that the caller is an administrator, because hashing is
/// expensive.
async fn new_password(
    app: &App,
    PasswordRequest { password, hashed_password, .. }: &PasswordRequest,
    no_password: bool,
) -> Result<Option<PasswordHash>, EtcdError> {
    admin_snapshot(app).await?;
    if no_password {
        return Ok(None);
    }
    // As in etcd, a password takes precedence over a hash.
    if password.is_empty() && !hashed_password.is_empty() {
        return parse_hashed_password(hashed_password).map(Some);
    }
    if password.len() > MAX_PASSWORD_BYTES {
        return Err(EtcdError::malformed(format_args!(
            "password must be at most {MAX_PASSWORD_BYTES} bytes long"
        )));
    }
    Ok(Some(app.authenticator().hash(password.clone()).await?))
}

/// A user may read itself without being an administrator.
pub(super) async fn user_get(
    EtcdClient(app): EtcdClient,
    Message(request): Message<AuthRequest>,
) -> Result<Reply<RolesResponse>, EtcdError> {
    let store = app.coordinator().snapshot().await?;
    let caller = match app.coordinator().user(&store) {
        // In etcd, a client without a token has the empty name, which no user has.
        Err(Failure::Denied(Denied::NoToken)) if request.name.is_empty() => Some(""),
        caller => caller?,
    };
    if caller != Some(&request.name) {
        app.coordinator().may_administer(&store)?;
    }
    let user = store.auth.user(&request.name).ok_or(error::USER_NOT_FOUND)?;
    let roles = user.roles.iter().cloned().collect();
    Ok(app.reply(RolesResponse { header: app.header(store.revision()), roles }))
}

pub(super) async fn user_list(
    EtcdClient(app): EtcdClient,
    _: NoMessage,
) -> Result<Reply<UsersResponse>, EtcdError> {
    let store = admin_snapshot(&app).await?;
    let users = store.auth.users().map(str::to_owned).collect();
    Ok(app.reply(UsersResponse { header: app.header(store.revision()), users }))
}

pub(super) async fn user_delete(
    EtcdClient(app): EtcdClient,
    Message(request): Message<AuthRequest>,
) -> ChangeResult {
    change(&app, AuthCommand::DeleteUser { name: request.name }).await
}

pub(super) async fn user_grant(
    EtcdClient(app): EtcdClient,
    Message(GrantRoleRequest(AuthRequest { user, role, .. })): Message<GrantRoleRequest>,
) -> ChangeResult {
    change(&app, AuthCommand::GrantRole { user, role }).await
}

pub(super) async fn user_revoke(
    EtcdClient(app): EtcdClient,
    Message(AuthRequest { name, role, .. }): Message<AuthRequest>,
) -> ChangeResult {
    change(&app, AuthCommand::RevokeRole { user: name, role }).await
}

pub(super) async fn role_add(
    EtcdClient(app): EtcdClient,
    Message(request): Message<AuthRequest>,
) -> ChangeResult {
    change(&app, AuthCommand::AddRole { name: request.name }).await
}

/// A user may read its own roles without being an administrator.
pub(super) async fn role_get(
    EtcdClient(app): EtcdClient,
    Message(RoleRequest(request)): Message<RoleRequest>,
) -> Result<Reply<RoleResponse>, EtcdError> {
    let store = app.coordinator().snapshot().await?;
    let user = app.coordinator().user(&store)?.and_then(|name| store.auth.user(name));
    if !user.is_some_and(|user| user.roles.contains(&request.role)) {
        app.coordinator().may_administer(&store)?;
    }
    let role = store.auth.role(&request.role).ok_or(error::ROLE_NOT_FOUND)?;
    let everything = [Permission { kind: PermissionKind::ReadWrite, range: KeyRange::all() }];
    let role = if request.role == "root" { &everything } else { role };
    let perm = role.iter().map(convert::permission_message).collect();
    Ok(app.reply(RoleResponse { header: app.header(store.revision()), perm }))
}

pub(super) async fn role_list(
    EtcdClient(app): EtcdClient,
    _: NoMessage,
) -> Result<Reply<RolesResponse>, EtcdError> {
    let store = admin_snapshot(&app).await?;
    let roles = store.auth.roles().map(str::to_owned).collect();
    Ok(app.reply(RolesResponse { header: app.header(store.revision()), roles }))
}

pub(super) async fn role_delete(
    EtcdClient(app): EtcdClient,
    Message(RoleRequest(request)): Message<RoleRequest>,
) -> ChangeResult {
    change(&app, AuthCommand::DeleteRole { name: request.role }).await
}

pub(super) async fn role_grant(
    EtcdClient(app): EtcdClient,
    Message(request): Message<GrantPermissionRequest>,
) -> ChangeResult {
    // `/v3` accepts the ranges that older releases of etcd accept.
    let is_valid = |range: &KeyRange| {
        app.protocol == Protocol::Json || !(range.start().is_empty() || range.is_empty())
    };
    let rejection = match request.perm.map(convert::permission) {
        Some(permission) if is_valid(&permission.range) => {
            let command = AuthCommand::GrantPermission { role: request.name, permission };
            return change(&app, command).await;
        }
        Some(_) => error::INVALID_AUTH_MGMT,
        None => error::PERMISSION_NOT_GIVEN,
    };
    admin_snapshot(&app).await?;
    Err(rejection)
}

pub(super) async fn role_revoke(
    EtcdClient(app): EtcdClient,
    Message(request): Message<RevokePermissionRequest>,
) -> ChangeResult {
    let range = KeyRange::with_etcd_end(request.key.0, request.range_end.0);
    change(&app, AuthCommand::RevokePermission { role: request.role, range }).await
}

impl From<AuthenticateError> for EtcdError {
    fn from(error: AuthenticateError) -> Self {
        match error {
            AuthenticateError::NotEnabled => error::AUTH_NOT_ENABLED,
            AuthenticateError::Failed => error::AUTH_FAILED,
            AuthenticateError::TooMany => error::TOO_MANY_REQUESTS,
            AuthenticateError::Changed => error::OLD_AUTH_REVISION,
            AuthenticateError::Store(failure) => failure.into(),
        }
    }
}

impl From<AuthError> for EtcdError {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::NotEnabled => error::AUTH_NOT_ENABLED,
            AuthError::NoRootUser => error::ROOT_USER_MISSING,
            AuthError::NoRootRole => error::ROOT_ROLE_MISSING,
            AuthError::UserNameEmpty => error::USER_EMPTY,
            AuthError::RoleNameEmpty => error::ROLE_EMPTY,
            AuthError::UserExists => error::USER_EXISTS,
            AuthError::UserNotFound => error::USER_NOT_FOUND,
            AuthError::RoleExists => error::ROLE_EXISTS,
            AuthError::RoleNotFound => error::ROLE_NOT_FOUND,
            AuthError::RoleNotGranted => error::ROLE_NOT_GRANTED,
            AuthError::PermissionNotGranted => error::PERMISSION_NOT_GRANTED,
            AuthError::RootNeeded => error::INVALID_AUTH_MGMT,
            AuthError::Changed => error::OLD_AUTH_REVISION,
        }
    }
}
