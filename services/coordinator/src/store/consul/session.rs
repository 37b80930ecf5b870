//! Sessions, which hold locks until they are destroyed, expire, or one of their checks fails.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::check::SERF_HEALTH;
use super::draft::Draft;
use super::error::ConsulError;
use super::keys;
use super::kv::KvEntry;
use super::node::AGENT;
use super::timers::Timer;
use crate::store::auth::{Access, Denied};
use crate::store::ids::{KeyRange, Revision};

/// As in Consul, a session lasts for twice its TTL. Clients such as Patroni count on that.
const TTL_MULTIPLIER: u64 = 2;
const MAX_LOCK_DELAY_MS: u64 = 60_000;

/// The effect that the end of a session has on its locked keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Behavior {
    #[default]
    Release,
    Delete,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The stored name of its node.
    pub(crate) node: String,
    pub(crate) behavior: Behavior,
    pub(crate) lock_delay_ns: u64,
    /// The TTL as the client wrote it.
    pub(crate) ttl: String,
    /// 0: the session does not expire.
    pub(crate) ttl_ms: u64,
    /// The IDs of the checks, in the three lists that a client can give them in.
    pub(crate) checks: Vec<String>,
    pub(crate) node_checks: Vec<String>,
    pub(crate) service_checks: Vec<String>,
    pub(crate) create_index: Revision,
}

impl Session {
    /// Returns the IDs of the checks that can end the session.
    pub(super) fn stored_checks(&self) -> impl Iterator<Item = &String> {
        let all = self.checks.iter().chain(&self.node_checks).chain(&self.service_checks);
        all.filter(|id| self.node != AGENT || *id != SERF_HEALTH)
    }
}

impl Draft<'_> {
    pub(super) fn create_session(&mut self, session: Session) -> Result<(), ConsulError> {
        self.may_use_sessions()?;
        if !self.has_node(&session.node) {
            return Err(ConsulError::UnknownNode);
        }
        for id in session.stored_checks() {
            match self.find_check(&session.node, id) {
                None => return Err(ConsulError::MissingSessionCheck(id.clone())),
                Some((_, check)) if check.is_critical() => {
                    return Err(ConsulError::CriticalSessionCheck(id.clone()));
                }
                Some(_) => {}
            }
        }
        self.restart_ttl(&session);
        let session = Session { create_index: self.revision, ..session };
        self.sessions.insert(session.id.clone(), Some(session));
        Ok(())
    }

    pub(super) fn renew_session(&mut self, id: String) -> Result<Arc<Session>, ConsulError> {
        self.may_use_sessions()?;
        let session = self.catalog().session(&id).ok_or(ConsulError::UnknownSession(id))?;
        self.restart_ttl(session);
        Ok(Arc::clone(session))
    }

    /// Needs write access to the keys that the session has locked.
    pub(super) fn destroy_session(&mut self, id: &str) -> Result<(), ConsulError> {
        self.may_use_sessions()?;
        for key in self.catalog().locked_by(id) {
            self.authorize(Access::Write, || KeyRange::One(keys::join(keys::KV, key)))?;
        }
        self.end_session(id);
        Ok(())
    }

    /// Removes a session, releases or deletes its keys, and starts their lock delay.
    pub(super) fn end_session(&mut self, id: &str) {
        let catalog = self.catalog();
        let Some(session) = catalog.session(id) else { return };
        self.sessions.insert(id.to_owned(), None);
        self.cancel_timer(Timer::Session(id.to_owned()));
        let delay_ms = session.lock_delay_ns.div_ceil(1_000_000).min(MAX_LOCK_DELAY_MS);
        for key in catalog.locked_by(id) {
            let is_held = |entry: &KvEntry| entry.session.as_deref() == Some(id);
            let Some(entry) = self.entry(key).filter(is_held) else { continue };
            let released = KvEntry { session: None, modify_index: self.revision, ..entry };
            let is_kept = session.behavior == Behavior::Release;
            self.entries.insert(key.clone(), is_kept.then_some(released));
            if delay_ms > 0 {
                self.start_timer(Timer::LockDelay(key.clone()), delay_ms);
            }
        }
    }

    fn restart_ttl(&mut self, session: &Session) {
        if session.ttl_ms > 0 {
            let after_ms = session.ttl_ms.saturating_mul(TTL_MULTIPLIER);
            self.start_timer(Timer::Session(session.id.clone()), after_ms);
        }
    }

    /// A session is of use only to a client that may write some key.
    fn may_use_sessions(&self) -> Result<(), Denied> {
        self.store.auth.check_any_write(self.identity)
    }
}
