//! The login, and the permissions of a connection's token. They apply to names with their virtual host.
//!
//! A connection may do everything with its own queues: those that are exclusive to it, and those that
//! the broker has named for it. The latter lie outside the prefixes of most tokens.

use std::net::IpAddr;

use amqp::{Exception, ReplyCode};
use api::auth::Role;
use broker_core::directory::INTERNAL_QUEUES;
use broker_core::queues::access::{may_send_to_generated, reaches_namespace};
use chassis::Caller;
use messaging::ids::Name;

use crate::client::{Client, VirtualHost};
use crate::errors::{access_refused, exception};
use crate::server::Server;

impl Server {
    /// As over HTTP, a broker without authentication ignores the token.
    pub(crate) fn authenticate(&self, token: &str, client: IpAddr) -> Result<Caller, Exception> {
        let Some(tokens) = &self.tokens else { return Ok(Caller::default()) };
        tokens.verify(token.trim(), Some(client)).map_err(|problem| {
            let cause = &problem.details().detail;
            access_refused(format!("login was refused; the password must be a token: {cause}"))
        })
    }
}

/// Fails if the token's prefixes cover no name in the virtual host.
pub(crate) fn may_open(caller: &Caller, virtual_host: &VirtualHost) -> Result<(), Exception> {
    let namespace = virtual_host.namespace();
    if reaches_namespace(caller, namespace) {
        return Ok(());
    }
    let detail = format!(
        "access to vhost '{}' refused: token `{}` has no prefix within `{namespace}`",
        virtual_host.name(),
        caller.name().unwrap_or_default(),
    );
    Err(Exception::new(ReplyCode::NotAllowed, detail))
}

/// Fails unless `new` has the name of `old` and all its permissions. The connection's consumers, queues
/// and uncommitted messages were authorized with `old`.
pub(crate) fn may_replace(old: &Caller, new: &Caller) -> Result<(), Exception> {
    let keeps = |role: Role| match old.prefixes() {
        [] => new.may_all(role).is_ok(),
        prefixes => prefixes.iter().all(|prefix| new.may(role, prefix).is_ok()),
    };
    let roles = [Role::Read, Role::Write, Role::Consume, Role::Admin];
    let keeps_roles = roles.into_iter().filter(|role| old.has(*role)).all(keeps);
    let name = old.name().unwrap_or_default();
    let cause = if new.name() != old.name() {
        format!("it is not a token of `{name}`")
    } else if !keeps_roles || (new.is_observer() && !old.is_observer()) {
        format!("it lacks a role or a prefix of the current token of `{name}`")
    } else {
        return Ok(());
    };
    let detail = format!("the new secret was refused: {cause}; reconnect to use it");
    Err(Exception::new(ReplyCode::NotAllowed, detail))
}

/// Fails for the queues in which Quartet keeps the messages of all clients.
pub(crate) fn reject_internal(queue: &str) -> Result<(), Exception> {
    if INTERNAL_QUEUES.contains(&queue) {
        return Err(access_refused(format!("queue '{queue}' is internal to Quartet")));
    }
    Ok(())
}

impl Client {
    pub(crate) fn may(&self, role: Role, name: &str) -> Result<(), Exception> {
        self.caller().may(role, name).map_err(exception)
    }

    /// Direct reply-to needs no particular role, because its addresses cannot be guessed.
    pub(crate) fn may_use_direct_replies(&self) -> Result<(), Exception> {
        self.caller().may_act("use direct reply-to").map_err(exception)
    }

    /// Any role allows a client to check that a queue or an exchange exists.
    pub(crate) fn may_inspect(&self, name: &Name) -> Result<(), Exception> {
        if self.caller().knows(name.as_str()) {
            Ok(())
        } else {
            self.may(Role::Read, name.as_str())
        }
    }

    /// Publishers and consumers both declare what they use.
    pub(crate) fn may_declare(&self, name: &Name) -> Result<(), Exception> {
        self.may(Role::Write, name.as_str()).or_else(|_| self.may(Role::Consume, name.as_str()))
    }

    pub(crate) fn may_use_queue(&self, role: Role, queue: &Name) -> Result<(), Exception> {
        reject_internal(queue.as_str())?;
        let allowed = self.may(role, queue.as_str());
        if allowed.is_err() && self.owns(queue) { Ok(()) } else { allowed }
    }

    /// Authorizes a publish through the default exchange.
    pub(crate) fn may_send_to(&self, routing_key: &str) -> Result<(), Exception> {
        let caller = self.caller();
        if !caller.is_known() {
            return Ok(());
        }
        let queue = [self.virtual_host.namespace(), routing_key].concat();
        reject_internal(&queue)?;
        if may_send_to_generated(&caller, &queue) {
            return Ok(());
        }
        caller.may(Role::Write, &queue).map_err(exception)
    }

    pub(crate) fn owns(&self, queue: &Name) -> bool {
        let directory = self.broker().node.directory();
        let owner = directory.queues.get(queue).and_then(|queue| queue.options.owner);
        owner == Some(self.session) || self.generated_queues.lock().contains(queue)
    }

    /// Records a server-named queue of this connection, and forgets those that have been deleted.
    pub(crate) fn adopt(&self, queue: &Name) {
        let mut generated = self.generated_queues.lock();
        let directory = self.broker().node.directory();
        generated.retain(|name| directory.queues.contains_key(name));
        generated.insert(queue.clone());
    }

    /// Writes an administrative change to the audit log, as the middleware does for HTTP.
    pub(crate) fn audit<T>(&self, action: &str, name: &str, result: &Result<T, Exception>) {
        if let Some(principal) = self.caller().name() {
            let vhost = self.virtual_host.name();
            let error = result.as_ref().err().map(|error| error.code.number());
            tracing::info!(target: "audit", principal, action, vhost, name, error, "AMQP request");
        }
    }
}
