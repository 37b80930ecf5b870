//! Runs the authentication of a route, and places its rate limit so that it protects the route's
//! authentication service.
//!
//! | Route | Order |
//! | --- | --- |
//! | Without forward auth | Local checks, rate limit |
//! | The key of the limit is known and verified | Local checks, rate limit, service |
//! | The key depends on the service | Local checks, [`AuthCheckLimit`], service, rate limit |
//!
//! [`AuthCheckLimit`]: crate::limits::auth_checks::AuthCheckLimit

use chassis::problem::Problem;
use chassis::rate_limit::RequestMeter;
use http::request::Parts;
use resilience::{Clock as _, SystemClock};

use super::forward::downstream;
use crate::gateway::Gateway;
use crate::limits::route_limits::RatePermit;
use crate::message::target::Target;
use crate::route_auth::{AuthContext, Denial, ForwardAuth, Identity, RenewedCookies, RouteAuth};
use crate::routing::table::Route;
use crate::spans::events;

/// A request that has passed all checks of its route's `auth`.
pub(super) struct Authenticated {
    pub identity: Identity,
    /// Set if the request has already passed the route's rate limit.
    pub rate_permit: Option<RatePermit>,
    /// Set once the client's own rate limit has admitted the request.
    pub rate_meter: Option<RequestMeter>,
}

/// The authentication of one request.
pub(super) struct Authentication<'a> {
    gateway: &'a Gateway,
    route: &'a Route,
    context: AuthContext<'a>,
    head: &'a mut Parts,
}

impl<'a> Authentication<'a> {
    pub(super) fn new(
        gateway: &'a Gateway,
        route: &'a Route,
        head: &'a mut Parts,
        target: &Target,
    ) -> Self {
        let shared = &*gateway.shared;
        let context = AuthContext {
            route: route.name(),
            forwards_token: route.is_to_service(),
            client: shared.proxies.client(head),
            downstream: downstream(gateway, head, target),
            pseudonym: &shared.pseudonym,
            tokens: shared.tokens.as_ref(),
            rate_limits: &shared.rate_limits,
            key_caches: &shared.key_caches,
            upstreams: &shared.upstreams,
        };
        Self { gateway, route, context, head }
    }

    /// Admits or denies the request. `cookies` receives the cookies for the response, whatever the result.
    pub(super) async fn run(
        mut self,
        auth: &RouteAuth,
        cookies: &mut RenewedCookies,
    ) -> Result<Box<Authenticated>, Denial> {
        let mut identity = auth.check_locally(self.head, &self.context).await?;
        let Some(forward) = auth.forward() else {
            return Ok(Box::new(Authenticated { identity, rate_permit: None, rate_meter: None }));
        };
        let client = self.context.client;
        let rate_permit;
        if let Some(check_limit) = &self.route.auth_check_limit {
            let permit = check_limit
                .acquire(self.head, client)
                .map_err(|problem| self.record_rejection(problem))?;
            let result = self.call_service(forward, &mut identity).await;
            if !matches!(result, Err(Denial::Response(_))) {
                check_limit.refund(&permit);
            }
            *cookies = result?;
            rate_permit = self.acquire_rate_permit()?;
            check_limit.admitted(&permit);
        } else {
            rate_permit = self.acquire_rate_permit()?;
            let result = self.call_service(forward, &mut identity).await;
            *cookies = result.inspect_err(|_| report_denial(self.route, rate_permit.as_ref()))?;
        }
        Ok(Box::new(Authenticated { identity, rate_permit, rate_meter: None }))
    }

    async fn call_service(
        &mut self,
        forward: &ForwardAuth,
        identity: &mut Identity,
    ) -> Result<RenewedCookies, Denial> {
        let start = SystemClock.now();
        let result = forward.check(self.head, &self.context, identity).await;
        let outcome = match &result {
            Ok(_) => "admitted",
            Err(Denial::Response(_)) => "denied",
            Err(Denial::Problem(_)) => "error",
        };
        let duration = SystemClock.now().saturating_duration_since(start);
        let metrics = &self.gateway.shared.metrics;
        metrics.forward_auth_ended(self.route.name(), &self.route.calls, outcome, duration);
        result
    }

    fn acquire_rate_permit(&self) -> Result<Option<RatePermit>, Problem> {
        let Some(limits) = &self.route.limits else { return Ok(None) };
        limits
            .acquire_rate_permit(&self.head.headers, self.context.client)
            .map_err(|problem| self.record_rejection(problem))
    }

    /// Adds a limit's rejection to the span, and returns it.
    fn record_rejection(&self, problem: Problem) -> Problem {
        events::not_admitted(self.route.name(), problem.code());
        problem
    }
}

/// Keeps a denied request from using up a rate limit that its client shares with others.
pub(super) fn report_denial(route: &Route, permit: Option<&RatePermit>) {
    if let Some(limits) = &route.limits
        && let Some(permit) = permit
    {
        limits.denied(permit);
    }
}
