//! Which broker carries out an operation, and the way there.
//!
//! ```text
//! handlers ─▶ on_leader, on_member ─┬─ here: Op::run
//!                                   └─ else: peer call ─▶ serve ─▶ Op::run there
//! ```
//!
//! **Invariant:** a call between brokers is answered or refused, never passed on.
//! **Invariant:** an operation is tried again only where the answer says that nothing was done, or
//! where it does nothing twice.

mod late;
mod op;
mod peer;
mod peer_probe;
mod propose;
mod served_by;
mod wire;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use crate::directory::group_route::{Here, Led, Moment, Port, Route, Unserved};
pub(crate) use crate::peer_ops::{is_lost, serve, time};
pub(crate) use late::Late;
pub(crate) use op::{At, By, Handle, Kind, Op};
pub(crate) use peer::{Call, Peers};
pub(crate) use peer_probe::{Now, PATH as TIME_PATH, listen};
pub(crate) use propose::propose_leading;
pub(crate) use served_by::who_answers;
pub(crate) use wire::{MAX_BYTES, MEDIA_TYPE, PATH};

use crate::broker::Broker;
use crate::error::{LogError, MessageError};

/// How long somebody who can carry out an operation is looked for.
const PATIENCE: Duration = Duration::from_secs(5);
/// Before those who stay look once more.
const STAY: Duration = Duration::from_millis(250);

impl Broker {
    /// Carries an operation out on the group's leader, or on a member, whichever it needs.
    pub(crate) async fn run<O: Op>(
        &self,
        on: &Arc<O::On>,
        op: O,
    ) -> Result<O::Answer, MessageError> {
        let until = self.shared.clock.now() + PATIENCE;
        let mut tries = 0;
        loop {
            let outcome = self.try_once(on, &op, tries).await;
            let port = on.port();
            match outcome {
                Err(error) if error.may_pass() && port.gone.is_cancelled() => return Err(on.gone()),
                Err(error) if error.may_pass() => {
                    if until <= self.shared.clock.now() || self.shared.stop.is_cancelled() {
                        return Err(error.in_group(port));
                    }
                    tries += 1;
                    Box::pin(port.settle()).await;
                }
                outcome => return outcome.map_err(|error| error.in_group(port)),
            }
        }
    }

    /// Like [`run`](Self::run), for those who stay until there is something: they wait for as long
    /// as it takes until somebody can carry it out again. Only a deletion ends that.
    pub(crate) async fn run_on<O: Op>(
        &self,
        on: &Arc<O::On>,
        op: O,
    ) -> Result<O::Answer, MessageError> {
        loop {
            let outcome = self.run(on, op.clone()).await;
            let is_over = on.port().gone.is_cancelled() || self.shared.stop.is_cancelled();
            match outcome {
                Err(error) if error.may_pass() && !is_over => {
                    tracing::debug!(%error, "no replica is available; retrying");
                    Box::pin(tokio::time::sleep(STAY)).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Makes one attempt to execute an operation. `tries` counts the earlier attempts.
    pub(crate) async fn try_once<O: Op>(
        &self,
        on: &Arc<O::On>,
        op: &O,
        tries: usize,
    ) -> Result<O::Answer, MessageError> {
        let port = on.port();
        let me = self.node();
        let to = match port.route()? {
            Route::Leading { group, led } => {
                let at = At { broker: self.clone(), handle: on.clone(), group, led: Some(led) };
                served_by::note(&self.shared.name);
                return run_here(op.clone(), at).await;
            }
            Route::Member { group, .. } if O::BY == By::AnyMember => {
                let at = At { broker: self.clone(), handle: on.clone(), group, led: None };
                served_by::note(&self.shared.name);
                return run_here(op.clone(), at).await;
            }
            Route::Member { leader: Some(leader), .. } if leader != me => leader,
            Route::Member { .. } => return Err(LogError::NoLeader { hint: None }.into()),
            Route::Elsewhere => {
                self.check_not_lost(&port.placement())?;
                let mut others = port.others(me);
                // Those who were asked in vain come last.
                others.sort_by_key(|node| self.shared.peers.is_silent(*node));
                let Some(one) = others.get(tries % others.len().max(1)) else {
                    return Err(LogError::NotHere.into());
                };
                *one
            }
        };
        // In a box: most operations are carried out here, and need not carry it.
        let outcome = Box::pin(self.shared.peers.call(self, to, (port.id, op))).await;
        match &outcome {
            Ok(_) => port.hint(Some(to)),
            Err(MessageError::Log(LogError::NoLeader { hint }, _)) => port.hint(*hint),
            Err(_) => (),
        }
        outcome
    }
}

/// Carries an operation out on this node's copy, for as long as there is one.
async fn run_here<O: Op>(op: O, at: At<O::On>) -> Result<O::Answer, MessageError> {
    if !<O as Op>::MAY_REPEAT || Op::wait_ms(&op) == 0 {
        return op.run(at).await;
    }
    let handle = at.handle.clone();
    tokio::select! {
        outcome = op.run(at) => outcome,
        () = handle.port().is_left() => Err(LogError::NotHere.into()),
    }
}
