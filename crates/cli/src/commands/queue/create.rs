//! `quartet queue create`: the settings of a queue as flags.

use api::broker::Overflow;
use api::broker::latest::QueueView;
use client::broker::BrokerRequests;
use client::request::Response;
use serde_json::json;

use crate::commands::input::seconds;
use crate::commands::retry::RetryArgs;
use crate::commands::settings::{Flags, Patch, Resource};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Queue name.
    queue: Segment,
    /// Maximum number of messages, including in-flight and delayed ones.
    #[arg(long, value_name = "MESSAGES")]
    capacity: Option<u64>,
    /// Maximum total size of the messages, in bytes.
    #[arg(long, value_name = "BYTES")]
    capacity_bytes: Option<u64>,
    /// Behavior of a full queue: reject new messages, or drop the oldest of the lowest priority.
    #[arg(long, value_name = "reject|drop-oldest", value_parser = overflow)]
    overflow: Option<Overflow>,
    /// Highest priority that a message may have, 0 to 31.
    #[arg(long, value_name = "N")]
    max_priority: Option<u8>,
    /// Seconds that a consumer has to acknowledge a message before it is redelivered.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    ack_deadline_seconds: Option<f64>,
    /// Maximum number of delivered but unacknowledged messages.
    #[arg(long, value_name = "N")]
    max_in_flight: Option<u64>,
    /// Delivery delay of messages that are sent without one, in milliseconds.
    #[arg(long, value_name = "MS")]
    delay_ms: Option<u64>,
    /// Seconds after which an undelivered message expires.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    message_ttl_seconds: Option<f64>,
    /// Seconds for which a deduplication ID is remembered.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    dedup_window_seconds: Option<f64>,
    /// Deliveries after which a message is dead-lettered, or discarded if there is no dead-letter
    /// queue.
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u32>,
    #[command(flatten)]
    retry: RetryArgs,
    /// Existing queue that receives dead letters.
    #[arg(long, value_name = "QUEUE")]
    dead_letter: Option<String>,
    /// Deliver messages in order, treating those without a group as one group. Turn it off with
    /// --fifo=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    fifo: Option<bool>,
    /// Number of brokers that store the queue.
    #[arg(long, value_name = "N")]
    replicas: Option<u32>,
    #[command(flatten)]
    options: OptionArgs,
    /// Reset settings to their defaults, by flag name (comma-separated), as in --unset dead-letter.
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    unset: Vec<String>,
}

/// The flags for the `options` of a queue.
#[derive(Debug, clap::Args)]
struct OptionArgs {
    /// Delete the queue when its last connected consumer leaves.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    auto_delete: Option<bool>,
    /// Delete the queue when it has had no consumer and no receive for this many seconds.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    expires_after_seconds: Option<f64>,
    /// Deliver to one connected consumer at a time.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    single_active_consumer: Option<bool>,
    /// Seconds that an AMQP consumer has to acknowledge a message before its channel is closed.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    consumer_timeout_seconds: Option<f64>,
    /// Maximum number of messages that are ready for delivery.
    #[arg(long, value_name = "MESSAGES")]
    max_length: Option<u64>,
    /// Maximum total size of the messages that are ready for delivery, in bytes.
    #[arg(long, value_name = "BYTES")]
    max_length_bytes: Option<u64>,
    /// Behavior at the maximum length: dead-letter the oldest message (default), reject the new
    /// one, or reject and dead-letter the new one.
    #[arg(long, value_name = "POLICY",
          value_parser = ["drop-head", "reject-publish", "reject-publish-dlx"])]
    max_length_overflow: Option<String>,
    /// Exchange to which dead letters are published. It need not exist yet.
    #[arg(long, value_name = "EXCHANGE")]
    dead_letter_exchange: Option<String>,
    /// Routing key of the dead letters. Default: that of each message.
    #[arg(long, value_name = "KEY")]
    dead_letter_routing_key: Option<String>,
}

impl OptionArgs {
    fn add_to(&self, patch: &mut Patch) {
        patch.set("auto-delete", self.auto_delete);
        patch.set("expires-after-seconds", self.expires_after_seconds);
        patch.set("single-active-consumer", self.single_active_consumer);
        patch.set("consumer-timeout-seconds", self.consumer_timeout_seconds);
        patch.set("max-length", self.max_length);
        patch.set("max-length-bytes", self.max_length_bytes);
        patch.set("max-length-overflow", self.max_length_overflow.as_ref());
        let exchange = self.dead_letter_exchange.as_ref();
        patch.set("dead-letter-exchange", exchange.map(|name| json!({ "exchange": name })));
        patch.set("dead-letter-routing-key", self.dead_letter_routing_key.as_ref());
    }
}

const FLAGS: Flags = &[
    ("capacity", "/capacity/messages"),
    ("capacity-bytes", "/capacity/bytes"),
    ("overflow", "/overflow"),
    ("max-priority", "/max_priority"),
    ("ack-deadline-seconds", "/ack_deadline_seconds"),
    ("max-in-flight", "/max_in_flight"),
    ("delay-ms", "/delay_ms"),
    ("message-ttl-seconds", "/message_ttl_seconds"),
    ("dedup-window-seconds", "/dedup_window_seconds"),
    ("max-deliveries", "/max_deliveries"),
    ("retry-initial-ms", "/retry/initial_ms"),
    ("retry-max-ms", "/retry/max_ms"),
    ("retry-delays-ms", "/retry/delays_ms"),
    ("dead-letter", "/dead_letter"),
    ("fifo", "/fifo"),
    ("replicas", "/replicas"),
    ("auto-delete", "/options/auto_delete"),
    ("expires-after-seconds", "/options/expires_after_seconds"),
    ("single-active-consumer", "/options/single_active_consumer"),
    ("consumer-timeout-seconds", "/options/consumer_timeout_seconds"),
    ("max-length", "/options/length_limit/messages"),
    ("max-length-bytes", "/options/length_limit/bytes"),
    ("max-length-overflow", "/options/length_limit/overflow"),
    ("dead-letter-exchange", "/options/dead_letter_exchange"),
    ("dead-letter-routing-key", "/options/dead_letter_exchange/routing_key"),
];

impl CreateArgs {
    pub(super) async fn apply(
        &self,
        broker: &BrokerRequests,
    ) -> anyhow::Result<Response<QueueView>> {
        let resource = Resource {
            requests: broker.queue(&self.queue),
            label: format!("queue {}", self.queue),
            settings: |mut view| view["config"].take(),
            required: &[],
        };
        resource.apply(&self.patch()?, None).await
    }

    fn patch(&self) -> anyhow::Result<Patch> {
        let mut patch = Patch::new(FLAGS);
        patch.set("capacity", self.capacity);
        patch.set("capacity-bytes", self.capacity_bytes);
        patch.set("overflow", self.overflow);
        patch.set("max-priority", self.max_priority);
        patch.set("ack-deadline-seconds", self.ack_deadline_seconds);
        patch.set("max-in-flight", self.max_in_flight);
        patch.set("delay-ms", self.delay_ms);
        patch.set("message-ttl-seconds", self.message_ttl_seconds);
        patch.set("dedup-window-seconds", self.dedup_window_seconds);
        patch.set("max-deliveries", self.max_deliveries);
        self.retry.add_to(&mut patch);
        patch.set("dead-letter", self.dead_letter.as_ref());
        patch.set("fifo", self.fifo);
        patch.set("replicas", self.replicas);
        self.options.add_to(&mut patch);
        patch.unset(&self.unset)?;
        if super::has_extended_name(&self.queue) {
            patch.require_object("options");
        }
        Ok(patch)
    }
}

fn overflow(text: &str) -> Result<Overflow, String> {
    match text {
        "reject" => Ok(Overflow::Reject),
        "drop-oldest" => Ok(Overflow::DropOldest),
        _ => Err("expected reject or drop-oldest".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use api::broker::QueueSpec;
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: CreateArgs,
    }

    fn patch(line: &str) -> Patch {
        Line::parse_from(line.split_whitespace()).args.patch().unwrap()
    }

    #[test]
    fn every_setting_has_a_flag() {
        let line = "x q --capacity 10 --capacity-bytes 20 --overflow drop-oldest --max-priority 3 \
                    --ack-deadline-seconds 1.5 --max-in-flight 4 --delay-ms 5 \
                    --message-ttl-seconds 6 --dedup-window-seconds 7 --max-deliveries 8 \
                    --retry-delays-ms 1,2 --dead-letter d --fifo --replicas 1";
        let spec: QueueSpec = serde_json::from_value(patch(line).applied_to(json!({}))).unwrap();
        let json = serde_json::to_value(&spec).unwrap();
        let flags = line.matches("--").count();
        // Both capacities are in one field.
        assert_eq!(json.as_object().unwrap().len(), flags - 1, "{json}");
        assert_eq!(json["overflow"], "drop-oldest");
        assert_eq!(json["retry"]["delays_ms"], json!([1, 2]));
        assert!(Line::try_parse_from("x q --overflow all".split(' ')).is_err());
    }

    #[test]
    fn patch_contains_only_given_flags() {
        assert_eq!(patch("x q").document(), &json!({}));
        assert_eq!(patch("x --fifo q").document(), &json!({ "fifo": true }));
        assert_eq!(
            patch("x q --fifo=false --retry-max-ms 9 --unset dead-letter").document(),
            &json!({
                "fifo": false, "retry": { "max_ms": 9, "delays_ms": null }, "dead_letter": null,
            })
        );
    }

    #[test]
    fn option_flags_are_nested_under_options() {
        let line = "x q --auto-delete --max-length 5 --dead-letter-exchange x \
                    --dead-letter-routing-key k --unset expires-after-seconds";
        let expected = json!({ "options": {
            "auto_delete": true, "length_limit": { "messages": 5 }, "expires_after_seconds": null,
            "dead_letter_exchange": { "exchange": "x", "routing_key": "k" },
        } });
        assert_eq!(patch(line).document(), &expected);
    }

    #[test]
    fn only_extended_name_adds_empty_options_to_new_queue() {
        assert_eq!(patch("x w1@host").applied_to(json!({})), json!({ "options": {} }));
        assert_eq!(patch("x w1@host").document(), &json!({}));
        assert_eq!(patch("x w1.host").applied_to(json!({})), json!({}));
    }

    #[test]
    fn non_finite_number_is_rejected() {
        assert!(Line::try_parse_from("x q --ack-deadline-seconds NaN".split(' ')).is_err());
    }
}
