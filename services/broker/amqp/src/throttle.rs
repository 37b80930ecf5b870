//! Applies a client's rate limit to its connection. Nothing is rejected: the broker stops reading, or
//! stops delivering, until the client has paid off its debt.
//!
//! Each method counts as a request, except for those that settle deliveries. They never wait, so that
//! a throttled consumer does not run into its ack timeout.

use std::task::Context;

use amqp::{Frame, Method, Payload};
use chassis::rate_limit::{Pause, RateLimiter, Resource};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

/// The rate limit of one connection.
pub(crate) struct Throttle {
    limiter: RateLimiter,
    /// The pause that precedes the current frame.
    input_pause: Option<Pause>,
    delivery_pause: Option<BoxFuture<'static, ()>>,
}

impl Throttle {
    pub(crate) const fn new(limiter: RateLimiter) -> Self {
        Self { limiter, input_pause: None, delivery_pause: None }
    }

    /// Charges a frame. If it is a request, it must wait for the client's earlier debt.
    pub(crate) fn charge_input(&mut self, frame: &Frame, bytes: usize) {
        if !self.limiter.is_enabled() {
            return;
        }
        if is_request(frame) {
            self.input_pause = self.limiter.pause(Resource::ALL);
            self.limiter.charge(Resource::Requests, 1);
        }
        self.limiter.charge(Resource::Bytes, bytes as u64);
    }

    pub(crate) fn input_pause(&mut self) -> Option<Pause> {
        self.input_pause.take_if(|pause| pause.remaining().is_zero());
        self.input_pause.clone()
    }

    /// Charges bytes for the client. If it is in debt, further deliveries wait.
    pub(crate) fn charge_output(&mut self, bytes: usize) {
        if !self.limiter.is_enabled() {
            return;
        }
        self.limiter.charge(Resource::Bytes, bytes as u64);
        if self.delivery_pause.is_none()
            && let Some(pause) = self.limiter.pace_stream(Resource::Bytes, 0)
        {
            self.delivery_pause = Some(async move { pause.wait().await }.boxed());
        }
    }

    /// Returns true if deliveries may be sent. Otherwise the task is woken when they may.
    pub(crate) fn poll_may_deliver(&mut self, cx: &mut Context<'_>) -> bool {
        self.delivery_pause.take_if(|pause| pause.poll_unpin(cx).is_ready());
        self.delivery_pause.is_none()
    }
}

const fn is_request(frame: &Frame) -> bool {
    let Payload::Method(method) = &frame.payload else { return false };
    !matches!(method, Method::BasicAck(_) | Method::BasicNack(_) | Method::BasicReject(_))
}
