//! An [`Op`] without its type. The routing code takes this form, so it is compiled once per kind of
//! group instead of once per operation.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use chassis::payload::Parts;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::peer::CallOptions;
use super::wire::{self, Header};
use super::{GroupHandle, LinkLookup, Op, OpContext, RunsOn};
use crate::error::MessageError;
use crate::node::Node;

/// The result of an operation. The box holds its [`Op::Reply`].
pub(crate) type Outcome = Result<Box<dyn Any + Send>, MessageError>;

/// An operation on a group of the kind `H`.
pub(crate) type BoxedOp<H> = Box<dyn ErasedOp<H>>;

/// The items of [`Op`] as methods, and the operation's wire format.
pub(crate) trait ErasedOp<H: GroupHandle>: Send + Sync {
    fn runs_on(&self) -> RunsOn;

    fn options(&self) -> CallOptions;

    fn links(&self, node: &Arc<Node>, on: &H) -> Option<LinkLookup>;

    fn boxed_clone(&self) -> BoxedOp<H>;

    fn run(self: Box<Self>, ctx: OpContext<H>) -> BoxFuture<'static, Outcome>;

    fn encode(&self, header: &Header) -> Vec<u8>;

    fn decode_outcome(&self, body: &[u8]) -> Outcome;

    /// Returns the function that encodes the outcome for a peer. It outlives the operation.
    fn outcome_encoder(&self) -> fn(Outcome) -> Parts;
}

/// The feature state of an operation.
pub(crate) trait OpState: Clone + Send + Sync + 'static {}

impl<S: Clone + Send + Sync + 'static> OpState for S {}

/// Erases the types of an operation and of the state that it needs on this broker.
pub(crate) fn erase<S: OpState, O: Op<S>>(op: O, state: S) -> BoxedOp<O::On> {
    Box::new(WithState { op, state })
}

struct WithState<O, S> {
    op: O,
    state: S,
}

impl<S: OpState, O: Op<S>> ErasedOp<O::On> for WithState<O, S> {
    fn runs_on(&self) -> RunsOn {
        O::RUNS_ON
    }

    fn options(&self) -> CallOptions {
        CallOptions { kind: O::KIND, is_idempotent: O::IDEMPOTENT, wait_ms: self.op.wait_ms() }
    }

    fn links(&self, node: &Arc<Node>, on: &O::On) -> Option<LinkLookup> {
        self.op.links(node, on)
    }

    fn boxed_clone(&self) -> BoxedOp<O::On> {
        erase(self.op.clone(), self.state.clone())
    }

    fn run(self: Box<Self>, ctx: OpContext<O::On>) -> BoxFuture<'static, Outcome> {
        let Self { op, state } = *self;
        op.run(ctx.with_state(state)).map(erase_reply).boxed()
    }

    fn encode(&self, header: &Header) -> Vec<u8> {
        wire::encode(header, &self.op)
    }

    fn decode_outcome(&self, body: &[u8]) -> Outcome {
        erase_reply(wire::decode_outcome::<O::Reply>(body))
    }

    fn outcome_encoder(&self) -> fn(Outcome) -> Parts {
        encode_outcome::<O::Reply>
    }
}

fn erase_reply<R: Send + 'static>(result: Result<R, MessageError>) -> Outcome {
    Ok(Box::new(result?))
}

pub(super) fn restore_reply<R: 'static>(outcome: Outcome) -> Result<R, MessageError> {
    Ok(*outcome?.downcast().expect("an operation returns its own reply type"))
}

fn encode_outcome<R: serde::Serialize + 'static>(outcome: Outcome) -> Parts {
    wire::encode_reply(&restore_reply::<R>(outcome))
}

/// The future of a routed operation whose reply has the type `R`.
#[must_use = "an operation does nothing until it is awaited"]
pub(crate) struct Routed<'a, R> {
    outcome: BoxFuture<'a, Outcome>,
    reply: PhantomData<fn() -> R>,
}

impl<'a, R> Routed<'a, R> {
    pub(super) fn new(outcome: BoxFuture<'a, Outcome>) -> Self {
        Self { outcome, reply: PhantomData }
    }
}

impl<R: 'static> Future for Routed<'_, R> {
    type Output = Result<R, MessageError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.outcome.as_mut().poll(cx).map(restore_reply)
    }
}
