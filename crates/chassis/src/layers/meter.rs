//! Applies the [budget](crate::budget) to the bodies of one request.

use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use api::problem::Code;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http::{Method, Version};
use http_body::{Body as _, Frame, SizeHint};
use mutex::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::Responder;
use super::content_coding::{self, Coding};
use super::in_flight::{InFlight, Permit};
use crate::budget::response::{self, Effect};
use crate::budget::{Budget, Charge, SMALL_BYTES, Scope, Tier, billable};
use crate::config::LimitSettings;
use crate::extract::{BodyError, MaxBody};
use crate::limit_overrides::{LimitOverride, is_grpc};
use crate::problem::Problem;
use crate::request_info::{has_many_streams, is_body_received, route};

/// Responses and frames up to this size are not charged on HTTP/2.
const HTTP2_FREE_BYTES: u64 = 1024;

/// The least charge for a response, which stands for the state of its HTTP/2 stream.
const MIN_CHARGE_BYTES: u64 = 2048;

/// A shorter frame of a proxied body is copied, or it would keep its whole read buffer in memory.
const MIN_SHARED_FRAME_BYTES: usize = 2048;

/// The approximate memory for the bookkeeping of one retained frame.
const FRAME_OVERHEAD_BYTES: u64 = 256;

/// Admits requests against the budget, for one listener.
#[derive(Clone, Debug)]
pub(super) struct BodyAdmission {
    budget: Budget,
    /// Requests with a large body. They may hold 75% of `limits.max_in_flight`, so that clients that
    /// only declare a body cannot use up all permits.
    uploads: Arc<InFlight>,
    max_body: MaxBody,
    is_peer: bool,
}

impl BodyAdmission {
    pub(super) fn new(budget: Budget, limits: &LimitSettings) -> Self {
        let uploads = Arc::new(InFlight::new(limits.max_in_flight - limits.max_in_flight / 4));
        Self { budget, uploads, max_body: MaxBody(limits.max_body_bytes), is_peer: false }
    }

    /// The variant for the peer listener, whose bodies are charged but never rejected.
    pub(super) fn for_peers(&self) -> Self {
        Self { is_peer: true, ..self.clone() }
    }

    /// Rejects a request that the budget has no capacity for, before its body is read.
    pub(super) fn admit(
        &self,
        request: &Request,
        responder: Responder,
        limit_override: Option<LimitOverride>,
        has_coding: bool,
    ) -> Result<Meter, Problem> {
        let effect = match request.method() {
            _ if self.is_peer => Effect::Peer,
            method if method.is_safe() => Effect::None,
            _ => Effect::Write { route: route_hash(request) },
        };
        if let Effect::Write { route } = effect
            && self.budget.is_overdrawn_by(route)
        {
            return Err(self.budget.reject());
        }
        let free_bytes = match request.version() {
            _ if request.method() == Method::HEAD => None,
            Version::HTTP_2 if has_many_streams(request.extensions()) => Some(0),
            Version::HTTP_2 => Some(HTTP2_FREE_BYTES),
            _ => Some(SMALL_BYTES),
        };
        let upload = self.upload(request, responder, limit_override, has_coding)?;
        Ok(Meter { scope: Scope::new(self.budget.clone()), upload, effect, responder, free_bytes })
    }

    fn upload(
        &self,
        request: &Request,
        responder: Responder,
        limit_override: Option<LimitOverride>,
        has_coding: bool,
    ) -> Result<Option<Arc<Upload>>, Problem> {
        if request.body().is_end_stream() {
            return Ok(None);
        }
        let declared = request.body().size_hint().exact();
        let is_small = declared.is_some_and(|len| len <= SMALL_BYTES);
        let is_endless = limit_override == Some(LimitOverride::Length);
        let (mode, tier) = match responder {
            // The streams between nodes have no length, and their frames are not retained.
            _ if self.is_peer && (is_small || declared.is_none()) => return Ok(None),
            _ if self.is_peer => (Mode::Buffered { coding: None }, Some(Tier::Peer)),
            Responder::Upstream | Responder::Application
                if is_small && is_body_received(request.extensions()) =>
            {
                return Ok(None);
            }
            Responder::Upstream | Responder::Application => {
                (Mode::Proxied { is_charged: !is_small }, Some(Tier::Medium))
            }
            Responder::Local if is_small && !has_coding => return Ok(None),
            Responder::Local => match content_coding::of(request.headers())? {
                Some(_) if is_endless => return Err(content_coding::not_on_streams()),
                // The handler of an endless body charges what it buffers.
                None if is_small || is_endless => return Ok(None),
                coding => (Mode::Buffered { coding }, declared.map(Tier::of)),
            },
        };
        // A body beyond the size limit gets 413 instead.
        let is_too_large = responder == Responder::Local && declared > Some(self.max_body.0);
        // A gRPC stream is idle for most of its life, so it does not count as an upload.
        let is_stream = || responder != Responder::Local && is_grpc(request.headers());
        let is_limited = !is_small && !self.is_peer && !is_too_large && !is_stream();
        let permit = if is_limited { Some(self.admit_upload(mode, declared)?) } else { None };
        let charge = Mutex::new(Charge::new(self.budget.clone()));
        let budget = self.budget.clone();
        let max = self.max_body;
        Ok(Some(Arc::new(Upload { mode, tier, budget, max, charge, _permit: permit })))
    }

    fn admit_upload(&self, mode: Mode, declared: Option<u64>) -> Result<Permit, Problem> {
        let fits = match (mode, declared) {
            (Mode::Buffered { .. }, Some(len)) => self.budget.has_capacity(len, Tier::of(len)),
            (Mode::Proxied { .. }, Some(_)) => self.budget.has_capacity(SMALL_BYTES, Tier::Medium),
            (_, None) => true,
        };
        if !fits {
            return Err(self.budget.reject());
        }
        self.uploads.try_enter().ok_or_else(|| {
            let detail = "too many uploads in flight on this node (75% of `limits.max_in_flight`); \
                 retry with backoff";
            Problem::new(Code::Overloaded, detail)
        })
    }
}

/// Identifies the route of a request without keeping its pattern.
fn route_hash(request: &Request) -> u64 {
    xxh3_64(route(request.extensions()).unwrap_or_default().as_bytes())
}

/// The budget state of an admitted request.
pub(super) struct Meter {
    pub(super) scope: Scope,
    upload: Option<Arc<Upload>>,
    effect: Effect,
    responder: Responder,
    /// Responses up to this size are not charged. `None`: the response has no body.
    free_bytes: Option<u64>,
}

impl Meter {
    /// Charges the request body as it is read, and decodes it if it is compressed.
    pub(super) fn request(&self, request: &mut Request) {
        let Some(upload) = &self.upload else { return };
        let body = take(request.body_mut());
        *request.body_mut() =
            Body::new(MeteredBody { body, upload: Arc::clone(upload), received: 0 });
        let Mode::Buffered { coding: Some(coding) } = upload.mode else { return };
        let upload = Arc::clone(upload);
        *request = content_coding::decode(take(request), coding, upload.max, move |bytes| {
            upload.charge.lock().resize(bytes)
        });
    }

    /// Releases the request body and the reservations, and charges the response instead.
    pub(super) fn response(self, response: &mut Response, admission: &BodyAdmission) {
        let Self { scope, upload, effect, responder, free_bytes } = self;
        let effect = if scope.is_read_only() && !admission.is_peer { Effect::None } else { effect };
        drop((scope, upload));
        let Some(free_bytes) = free_bytes else { return };
        let budget = &admission.budget;
        let charged = match (response.body().size_hint().exact(), responder, effect) {
            (Some(len), ..) if len <= free_bytes => return,
            (None, _, Effect::Peer) => return,
            (Some(len), Responder::Local, _) => {
                response::buffered(budget, take(response), len.max(MIN_CHARGE_BYTES), effect)
            }
            (Some(len), _, Effect::None)
                if len > SMALL_BYTES && !budget.has_capacity(SMALL_BYTES, Tier::Medium) =>
            {
                Err(budget.reject())
            }
            _ => Ok(response::streamed(budget, take(response), free_bytes)),
        };
        *response = charged.unwrap_or_else(Problem::into_response);
    }
}

#[derive(Clone, Copy, Debug)]
enum Mode {
    /// The handler collects the body, which is charged until the response is ready.
    Buffered { coding: Option<Coding> },
    /// The body is forwarded. A frame is charged until it is sent and no retry or mirror needs it.
    Proxied { is_charged: bool },
}

/// The state that a request body shares with the middleware.
struct Upload {
    mode: Mode,
    /// `None`: the length is unknown, and the tier follows the bytes received so far.
    tier: Option<Tier>,
    budget: Budget,
    max: MaxBody,
    charge: Mutex<Charge>,
    _permit: Option<Permit>,
}

struct MeteredBody {
    body: Body,
    upload: Arc<Upload>,
    received: u64,
}

struct ChargedFrame {
    data: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl MeteredBody {
    fn charge(&mut self, mut data: Bytes) -> Result<Bytes, Problem> {
        let upload = &self.upload;
        let len = data.len() as u64;
        self.received += len;
        let tier = upload.tier.unwrap_or(Tier::of(self.received));
        let Mode::Proxied { is_charged } = upload.mode else {
            upload.charge.lock().resize_in(billable(self.received), tier)?;
            return Ok(data);
        };
        if data.len() < MIN_SHARED_FRAME_BYTES && !self.body.is_end_stream() {
            data = Bytes::copy_from_slice(&data);
        }
        if !is_charged || self.received <= SMALL_BYTES {
            return Ok(data);
        }
        let mut charge = Charge::new(upload.budget.clone());
        charge.resize_in(len + FRAME_OVERHEAD_BYTES, tier)?;
        Ok(Bytes::from_owner(ChargedFrame { data, _charge: charge }))
    }
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)?) else {
            return Poll::Ready(None);
        };
        Poll::Ready(Some(match frame.into_data() {
            Ok(data) => self.charge(data).map(Frame::data).map_err(BodyError::rejected),
            Err(trailers) => Ok(trailers),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
