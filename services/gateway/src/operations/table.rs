//! Matches requests against the routes of one service.

use std::sync::Arc;

use chassis::find_header;
use chassis::operations::{Actions, LongPoll, Operation};
use client::resend::matches;
use http::Method;
use http::request::Parts;
use http::uri::PathAndQuery;

/// The operation that a request invokes, as its spans name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OperationName {
    /// The service's route, such as `/v1/topics/{topic}/messages`.
    pub(crate) route: Arc<str>,
    pub(crate) action: Option<ActionName>,
}

/// An action of an RPC protocol, such as `SendMessage` of `AmazonSQS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ActionName {
    pub(crate) rpc_system: String,
    pub(crate) service: String,
    pub(crate) name: String,
}

/// The routes of a service, for the names of spans.
#[derive(Default)]
pub(super) struct RouteNames {
    /// Sorted by [`precedence`], so the first match is the route that the service chooses.
    routes: Vec<Arc<str>>,
    action_routes: Vec<ActionRoute>,
}

/// A route that matches only a request with one of its actions.
struct ActionRoute {
    method: Method,
    route: Arc<str>,
    actions: Actions,
}

impl RouteNames {
    pub(super) fn add(&mut self, route: &str) {
        if self.routes.iter().any(|known| **known == *route) {
            return;
        }
        let rank = precedence(route);
        let position = self.routes.partition_point(|known| precedence(known) <= rank);
        self.routes.insert(position, route.into());
    }

    pub(super) fn add_with_actions(&mut self, method: Method, route: &str, actions: Actions) {
        self.action_routes.push(ActionRoute { method, route: route.into(), actions });
    }

    /// Finds the operation of a request. `path` is the path that the service receives.
    pub(super) fn find(&self, path: &str, head: &Parts) -> Option<OperationName> {
        for ActionRoute { method, route, actions } in &self.action_routes {
            if head.method == method
                && let Some(name) = requested_action(actions, head)
                && actions.names.iter().any(|known| known == name)
                && matches(route, path)
            {
                let action = ActionName {
                    rpc_system: actions.rpc_system.clone(),
                    service: actions.service.clone(),
                    name: name.to_owned(),
                };
                return Some(OperationName { route: Arc::clone(route), action: Some(action) });
            }
        }
        let route = self.routes.iter().find(|route| matches(route, path))?;
        Some(OperationName { route: Arc::clone(route), action: None })
    }
}

/// The operations that the nodes of a service have described.
#[derive(Default)]
pub(super) struct OperationTable {
    pub(super) names: RouteNames,
    long_polls: Vec<LongPollRoute>,
}

impl OperationTable {
    pub(super) fn new(operations: &[&Operation]) -> Self {
        let mut table = Self::default();
        for operation in operations {
            let Ok(method) = operation.method.parse::<Method>() else { continue };
            if let Some(condition) = &operation.long_poll {
                table.long_polls.push(LongPollRoute::new(method.clone(), operation, condition));
            }
            match operation.actions.clone() {
                Some(actions) => table.names.add_with_actions(method, &operation.route, actions),
                None => table.names.add(&operation.route),
            }
        }
        table
    }

    pub(super) fn is_long_poll(&self, head: &Parts, target: &PathAndQuery) -> bool {
        let method = if head.method == Method::HEAD { &Method::GET } else { &head.method };
        let path = target.path().trim_end_matches('/');
        self.long_polls.iter().any(|long_poll| {
            long_poll.method == method
                && path.ends_with(&long_poll.literal_end)
                && path.starts_with(&long_poll.literal_start)
                && long_poll.is_requested(head, target)
                && matches(&long_poll.route, path)
        })
    }
}

/// An operation that may be a long poll.
struct LongPollRoute {
    method: Method,
    route: String,
    /// The text before the first parameter and after the last one. Every request is checked, and
    /// these rule out most routes faster than a comparison of all segments.
    literal_start: String,
    literal_end: String,
    condition: LongPoll,
    actions: Option<Actions>,
}

impl LongPollRoute {
    fn new(method: Method, operation: &Operation, condition: &LongPoll) -> Self {
        let route = operation.route.trim_end_matches('/');
        Self {
            method,
            route: route.to_owned(),
            literal_start: route.split('{').next().unwrap_or_default().to_owned(),
            literal_end: route.rsplit('}').next().unwrap_or_default().to_owned(),
            condition: condition.clone(),
            actions: operation.actions.clone(),
        }
    }

    /// Returns true if the request meets the conditions of the long poll.
    fn is_requested(&self, head: &Parts, target: &PathAndQuery) -> bool {
        if let Some(text) = &self.condition.query
            && !target.query().is_some_and(|query| query.contains(text))
        {
            return false;
        }
        let Some(waiting_action) = &self.condition.action else { return true };
        let requested = self.actions.as_ref().and_then(|actions| requested_action(actions, head));
        requested == Some(waiting_action)
    }
}

/// Returns the name in the request's action header, which need not be one of `actions`.
fn requested_action<'a>(actions: &Actions, head: &'a Parts) -> Option<&'a str> {
    let value = find_header(&head.headers, &actions.header)?.to_str().ok()?;
    value.strip_prefix(&actions.service)?.strip_prefix('.')
}

/// The kinds of segments, in the order in which a service's router tries them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Segment {
    Literal,
    Parameter,
    Wildcard,
}

impl Segment {
    fn of(text: &str) -> Self {
        if text.starts_with("{*") {
            Self::Wildcard
        } else if text.starts_with('{') {
            Self::Parameter
        } else {
            Self::Literal
        }
    }
}

/// Returns a key that is smaller for the route that wins if two routes match one path.
fn precedence(route: &str) -> Vec<Segment> {
    route.split('/').map(Segment::of).collect()
}
