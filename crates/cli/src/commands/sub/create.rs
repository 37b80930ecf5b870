//! `quartet sub create`: the settings of a subscription as flags.

use std::path::PathBuf;

use api::broker::latest::SubscriptionView;
use client::broker::BrokerRequests;
use client::request::Response;

use crate::commands::input::seconds;
use crate::commands::pair;
use crate::commands::retry::RetryArgs;
use crate::commands::settings::{Flags, Patch, Resource};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Topic name.
    topic: Segment,
    /// Subscription name.
    name: Segment,
    /// Start position of a new subscription: earliest, latest (default), an offset or an RFC 3339
    /// time. To move an existing one, use `quartet sub seek`.
    #[arg(long, value_name = "POSITION")]
    start: Option<String>,
    /// Seconds that a consumer has to acknowledge a message before it is redelivered.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    ack_deadline_seconds: Option<f64>,
    /// Deliveries after which a message is dead-lettered, or discarded if there is no dead-letter
    /// queue.
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u32>,
    /// Existing queue that receives dead letters, as NAME or queue/NAME.
    #[arg(long, value_name = "QUEUE")]
    dead_letter: Option<String>,
    #[command(flatten)]
    retry: RetryArgs,
    /// Deliver only messages that have this attribute value (repeatable). Conditions on other
    /// attributes are kept.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    filter: Vec<(String, String)>,
    /// Deliver the messages of each key in order, to one consumer at a time. Turn it off with
    /// --ordered-by-key=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    ordered_by_key: Option<bool>,
    /// Webhook URL to push the messages to. To return to pulling, use --unset push.
    #[arg(long, value_name = "URL")]
    push_url: Option<String>,
    /// Webhook signing secret: whsec_ followed by base64. For a new webhook without one, a secret
    /// is generated and printed once.
    #[arg(long, value_name = "SECRET")]
    push_secret: Option<String>,
    /// Exchange to publish the messages to. To return to pulling, use --unset forward.
    #[arg(long, value_name = "EXCHANGE", conflicts_with = "push_url")]
    forward_exchange: Option<String>,
    /// Routing key of the forwarded messages. Default: the key of each message.
    #[arg(long, value_name = "KEY")]
    forward_routing_key: Option<String>,
    /// Reset settings to their defaults, by flag name (comma-separated), as in --unset dead-letter.
    /// Remove one filter condition with --unset filter.NAME.
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    unset: Vec<String>,
    /// Replace all settings with this JSON file (- for stdin), in the format of
    /// PUT /v1/topics/{topic}/subscriptions/{name}. Other flags override the file.
    #[arg(long, value_name = "FILE")]
    spec: Option<PathBuf>,
}

const FLAGS: Flags = &[
    ("start", "/start"),
    ("ack-deadline-seconds", "/ack_deadline_seconds"),
    ("max-deliveries", "/max_deliveries"),
    ("dead-letter", "/dead_letter"),
    ("retry-initial-ms", "/retry/initial_ms"),
    ("retry-max-ms", "/retry/max_ms"),
    ("retry-delays-ms", "/retry/delays_ms"),
    ("filter", "/filter"),
    ("ordered-by-key", "/ordered_by_key"),
    ("push", "/push"),
    ("push-url", "/push/url"),
    ("push-secret", "/push/secret"),
    ("forward", "/forward"),
    ("forward-exchange", "/forward/exchange"),
    ("forward-routing-key", "/forward/routing_key"),
];

impl CreateArgs {
    pub(super) async fn apply(
        self,
        broker: &BrokerRequests,
    ) -> anyhow::Result<Response<SubscriptionView>> {
        let mut patch = Patch::new(FLAGS);
        patch.set("start", self.start);
        patch.set("ack-deadline-seconds", self.ack_deadline_seconds);
        patch.set("max-deliveries", self.max_deliveries);
        patch.set("dead-letter", self.dead_letter);
        self.retry.add_to(&mut patch);
        patch.insert("filter", self.filter);
        patch.set("ordered-by-key", self.ordered_by_key);
        patch.set("push-url", self.push_url);
        patch.set("push-secret", self.push_secret);
        patch.set("forward-exchange", self.forward_exchange);
        patch.set("forward-routing-key", self.forward_routing_key);
        patch.unset(&self.unset)?;
        let resource = Resource {
            requests: broker.subscription(&self.topic, &self.name),
            label: format!("subscription {} of topic {}", self.name, self.topic),
            settings: |mut view| view["config"].take(),
            required: &[],
        };
        resource.apply(&patch, self.spec.as_deref()).await
    }
}
