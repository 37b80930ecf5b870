//! The resources that the dashboard can delete, with the permission and the request that each needs.

use api::auth::Role;
use api::broker::{CONSUMER_GROUPS, STORAGE_LIMITS};
use api::coordinator::SERVICE_PREFIX;
use api::problem::Code;
use chassis::Caller;
use chassis::problem::Problem;
use http::Uri;
use maud::{Html, html};

use super::PATH;
use crate::ui::notation::{self, escaped, link, url_encoded};
use crate::ui::paths;

/// The prefix of the coordinator's keys that Quartet's own services depend on.
const INTERNAL_KEYS: &[u8] = b"quartet/";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::ui) enum Kind {
    Queue,
    Topic,
    /// The parent is the topic.
    Subscription,
    Exchange,
    KafkaGroup,
    QueueCapture,
    TopicCapture,
    StorageLimit,
    CoordinatorKey,
    Lease,
    /// The parent is the service.
    Instance,
    Route,
    Method,
}

impl Kind {
    const ALL: [Self; 13] = [
        Self::Queue,
        Self::Topic,
        Self::Subscription,
        Self::Exchange,
        Self::KafkaGroup,
        Self::QueueCapture,
        Self::TopicCapture,
        Self::StorageLimit,
        Self::CoordinatorKey,
        Self::Lease,
        Self::Instance,
        Self::Route,
        Self::Method,
    ];

    pub(super) const fn noun(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Topic => "topic",
            Self::Subscription => "subscription",
            Self::Exchange => "exchange",
            Self::KafkaGroup => "consumer group",
            Self::QueueCapture => "capture of queue",
            Self::TopicCapture => "capture of topic",
            Self::StorageLimit => "storage limit",
            Self::CoordinatorKey => "key",
            Self::Lease => "lease",
            Self::Instance => "instance",
            Self::Route => "route",
            Self::Method => "method",
        }
    }

    /// The value of the query parameter `kind`.
    fn id(self) -> String {
        self.noun().replace(' ', "-")
    }

    /// The service whose API deletes the resource.
    pub(super) const fn service(self) -> &'static str {
        match self {
            Self::CoordinatorKey | Self::Lease | Self::Instance => "coordinator",
            Self::Route | Self::Method => "gateway",
            _ => "broker",
        }
    }

    pub(super) const fn consequence(self) -> &'static str {
        match self {
            Self::Queue => {
                "The broker also deletes its messages and bindings, and cancels its consumers."
            }
            Self::Topic => "The broker also deletes its messages, subscriptions and bindings.",
            Self::Subscription => "Its position is lost. The topic keeps its messages.",
            Self::Exchange => {
                "The broker also deletes the bindings from and to it. Queues and topics keep their messages."
            }
            Self::KafkaGroup => "Its committed offsets are lost. The group must have no members.",
            Self::QueueCapture | Self::TopicCapture => {
                "The broker stops storing messages of these live subjects. Stored messages remain."
            }
            Self::StorageLimit => "The broker stops enforcing the limit. Stored messages remain.",
            Self::CoordinatorKey => "Clients that watch the key receive a delete event.",
            Self::Lease => "The coordinator also deletes its keys, which releases its locks.",
            Self::Instance => "Gateways stop sending requests to it, until it registers again.",
            Self::Route => "All gateways stop matching requests to it.",
            Self::Method => "All gateways reject further calls of it.",
        }
    }
}

/// One resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::ui) struct Target {
    pub(super) kind: Kind,
    pub(super) name: Vec<u8>,
    /// Empty unless the name is unique only within another resource.
    parent: String,
}

impl Target {
    pub(in crate::ui) fn new(kind: Kind, name: &[u8]) -> Self {
        Self { kind, name: name.to_vec(), parent: String::new() }
    }

    pub(in crate::ui) fn within(self, parent: &str) -> Self {
        Self { parent: parent.to_owned(), ..self }
    }

    /// Parses the query of a [`Self::url`].
    pub(super) fn of_query(uri: &Uri) -> Result<Self, Problem> {
        let invalid = |detail: &'static str| Problem::new(Code::InvalidRequest, detail);
        let id = notation::query_name(uri, "kind");
        let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.id().as_bytes() == id) else {
            return Err(invalid("the parameter `kind` is not valid; use a link of the dashboard"));
        };
        let name = notation::query_name(uri, "name");
        let parent = String::from_utf8(notation::query_name(uri, "parent")).unwrap_or_default();
        let needs_parent = matches!(kind, Kind::Subscription | Kind::Instance);
        if name.is_empty() || needs_parent == parent.is_empty() {
            return Err(invalid("the link names no resource; use a link of the dashboard"));
        }
        // In the path of a request, these would address another resource.
        if [&name[..], parent.as_bytes()].iter().any(|part| matches!(*part, b"." | b"..")) {
            return Err(invalid("the dashboard cannot delete a resource named `.` or `..`"));
        }
        Ok(Self { kind, name, parent })
    }

    /// The URL of the confirmation page and of its form.
    pub(super) fn url(&self) -> String {
        let name = escaped(&self.name);
        let parent = escaped(self.parent.as_bytes());
        link(PATH, &[("kind", &self.kind.id()), ("name", &name), ("parent", &parent)])
    }

    /// Applies the rule of the resource's API. The broker and the coordinator check the token again.
    pub(super) fn authorize(&self, caller: &Caller) -> Result<(), Problem> {
        match self.kind {
            Kind::Queue
            | Kind::Topic
            | Kind::Exchange
            | Kind::KafkaGroup
            | Kind::QueueCapture
            | Kind::TopicCapture => caller.may(Role::Admin, &self.name),
            Kind::Subscription => caller.may(Role::Admin, &self.parent),
            Kind::StorageLimit | Kind::Route | Kind::Method => caller.may_all(Role::Admin),
            Kind::CoordinatorKey if self.is_internal() => caller.may(Role::Admin, &self.name),
            Kind::CoordinatorKey => caller.may(Role::Write, &self.name),
            Kind::Instance => caller.may(Role::Write, format!("{SERVICE_PREFIX}{}/", self.parent)),
            // Only the coordinator knows the keys of a lease, which decide.
            Kind::Lease if caller.has(Role::Write) => Ok(()),
            Kind::Lease => caller.may_all(Role::Write),
        }
    }

    pub(super) fn is_internal(&self) -> bool {
        self.kind == Kind::CoordinatorKey && self.name.starts_with(INTERNAL_KEYS)
    }

    /// The path of the resource in the API of its service.
    pub(super) fn api_path(&self) -> String {
        let name = url_encoded(&self.name);
        let parent = url_encoded(self.parent.as_bytes());
        match self.kind {
            Kind::Queue => format!("/v1/queues/{name}"),
            Kind::Topic => format!("/v1/topics/{name}"),
            Kind::Subscription => format!("/v1/topics/{parent}/subscriptions/{name}"),
            Kind::Exchange => format!("/v1/exchanges/{name}"),
            Kind::KafkaGroup => format!("{CONSUMER_GROUPS}/{name}"),
            Kind::QueueCapture => format!("/v1/queues/{name}/capture"),
            Kind::TopicCapture => format!("/v1/topics/{name}/capture"),
            Kind::StorageLimit => format!("{STORAGE_LIMITS}/{name}"),
            Kind::CoordinatorKey => format!("/v1/kv/{name}"),
            Kind::Lease => format!("/v1/leases/{name}"),
            Kind::Instance => format!("/v1/services/{parent}/{name}"),
            Kind::Route => format!("/v1/routes/{name}"),
            Kind::Method => format!("/v1/methods/{name}"),
        }
    }

    /// The page that lists the resource, and that remains after its deletion.
    pub(super) fn list_page(&self) -> String {
        let name = String::from_utf8_lossy(&self.name);
        match self.kind {
            Kind::Queue => "/ui/queues".to_owned(),
            Kind::Topic | Kind::StorageLimit => "/ui/topics".to_owned(),
            Kind::Subscription => paths::topic(&self.parent),
            Kind::Exchange => paths::EXCHANGES.to_owned(),
            Kind::KafkaGroup => "/ui/consumer-groups".to_owned(),
            Kind::QueueCapture => paths::queue(&name),
            Kind::TopicCapture => paths::topic(&name),
            Kind::CoordinatorKey => "/ui/keys".to_owned(),
            Kind::Lease => "/ui/leases".to_owned(),
            Kind::Instance => "/ui/services".to_owned(),
            Kind::Route => "/ui/routes".to_owned(),
            Kind::Method => "/ui/methods".to_owned(),
        }
    }

    /// The page that links to the confirmation.
    pub(super) fn own_page(&self) -> String {
        let name = String::from_utf8_lossy(&self.name);
        match self.kind {
            Kind::Queue => paths::queue(&name),
            Kind::Topic => paths::topic(&name),
            Kind::Subscription => paths::subscription(&self.parent, &name),
            Kind::Exchange => paths::exchange(&name),
            Kind::KafkaGroup => paths::kafka_group(&self.name),
            Kind::Route => format!("/ui/routes/{}", url_encoded(&self.name)),
            _ => self.list_page(),
        }
    }

    /// `subscription billing of orders`.
    pub(super) fn description(&self) -> String {
        let description = format!("{} {}", self.kind.noun(), escaped(&self.name));
        if self.parent.is_empty() {
            return description;
        }
        format!("{description} of {}", escaped(self.parent.as_bytes()))
    }

    /// Renders the link to the confirmation page, or nothing if the caller may not delete the resource.
    pub(in crate::ui) fn button(&self, caller: &Caller) -> Html {
        html! {
            @if self.authorize(caller).is_ok() {
                a.delete href=(self.url()) aria-label={ "Delete " (self.description()) } { "Delete" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_preserves_every_kind_and_any_name() {
        for kind in Kind::ALL {
            let mut target = Target::new(kind, b" a/&name=+%\\n\xff");
            if matches!(kind, Kind::Subscription | Kind::Instance) {
                target = target.within("a&b");
            }
            assert_eq!(Target::of_query(&target.url().parse().unwrap()).unwrap(), target);
        }
    }
}
