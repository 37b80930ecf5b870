//! Queue declarations: flags and named arguments, which clients repeat on every connection.
//!
//! The arguments have the names and ranges that RabbitMQ gives them. An argument that changes a
//! queue's behavior there is honored or rejected. Any other is ignored and not stored.
//!
//! The defaults of a quorum queue apply only to a declaration that records them, so a queue of an
//! earlier release keeps its behavior.

use serde::{Deserialize, Serialize};

use super::options::TOP_LEVEL;
use super::{DeadLetterExchange, LengthLimit, LengthOverflow, QueueOptions};
use crate::config::QueueConfig;
use crate::dispatch::HIGH_PRIORITY;
use crate::ids::Name;
use crate::routing::virtual_host::{self, NameCollision};
use crate::routing::{Arguments, Value};

/// The capacity of a declared queue in messages. Its clients expect only the limits that they set.
const DECLARED_MAX_MESSAGES: u64 = 100_000_000;
/// The capacity of a declared queue in bytes: 1 TiB.
const DECLARED_MAX_BYTES: u64 = 1 << 40;
/// Maximum TTL of messages and of unused queues: 10 years.
const MAX_TTL_MS: i64 = 3_650 * 86_400_000;
/// Maximum number of redeliveries that a delivery limit can allow.
const MAX_DELIVERY_LIMIT: i64 = 999_999;
/// The delivery limit of a quorum queue that declares none.
const DEFAULT_DELIVERY_LIMIT: i64 = 20;
/// The consumer timeout for values below 1. RabbitMQ checks its timeouts at this interval.
const TIMEOUT_CHECK_MS: i64 = 60_000;

const EXPIRES: &str = "x-expires";
const MESSAGE_TTL: &str = "x-message-ttl";
const DEAD_LETTER_EXCHANGE: &str = "x-dead-letter-exchange";
const DEAD_LETTER_ROUTING_KEY: &str = "x-dead-letter-routing-key";
const MAX_LENGTH: &str = "x-max-length";
const MAX_LENGTH_BYTES: &str = "x-max-length-bytes";
const MAX_PRIORITY: &str = "x-max-priority";
const OVERFLOW: &str = "x-overflow";
const SINGLE_ACTIVE_CONSUMER: &str = "x-single-active-consumer";
const DELIVERY_LIMIT: &str = "x-delivery-limit";
const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
const DEAD_LETTER_STRATEGY: &str = "x-dead-letter-strategy";
const GROUP_SIZE: &str = "x-quorum-initial-group-size";
const QUEUE_TYPE: &str = "x-queue-type";
/// Records that a quorum queue has the default delivery limit and weighted priorities.
const QUORUM_DEFAULTS: &str = "x-quartet-quorum-defaults";

/// The values that an argument can have.
#[derive(Clone, Copy)]
enum Domain {
    Integer {
        min: i64,
        max: i64,
    },
    /// A name or a routing key.
    ShortText,
    OneOf(&'static [&'static str]),
    Flag,
}

/// The arguments that become settings, in the order in which declarations are compared.
const SETTINGS: [(&str, Domain); 10] = [
    (EXPIRES, Domain::Integer { min: 1, max: MAX_TTL_MS }),
    (MESSAGE_TTL, Domain::Integer { min: 0, max: MAX_TTL_MS }),
    (DEAD_LETTER_EXCHANGE, Domain::ShortText),
    (DEAD_LETTER_ROUTING_KEY, Domain::ShortText),
    (MAX_LENGTH, Domain::Integer { min: 0, max: i64::MAX }),
    (MAX_LENGTH_BYTES, Domain::Integer { min: 0, max: i64::MAX }),
    (MAX_PRIORITY, Domain::Integer { min: 0, max: 255 }),
    (OVERFLOW, Domain::OneOf(&["drop-head", "reject-publish", "reject-publish-dlx"])),
    (SINGLE_ACTIVE_CONSUMER, Domain::Flag),
    // A negative limit means none.
    (DELIVERY_LIMIT, Domain::Integer { min: i64::MIN, max: MAX_DELIVERY_LIMIT }),
];

/// The arguments that are validated and stored, but not compared. Every queue is replicated and keeps
/// its bodies on disk, which satisfies each type and mode.
const HINTS: [(&str, Domain); 7] = [
    (CONSUMER_TIMEOUT, Domain::Integer { min: 1, max: MAX_TTL_MS }),
    (QUORUM_DEFAULTS, Domain::Flag),
    (virtual_host::ARGUMENT, Domain::ShortText),
    (QUEUE_TYPE, Domain::OneOf(&["classic", "quorum"])),
    ("x-queue-mode", Domain::OneOf(&["default", "lazy"])),
    (DEAD_LETTER_STRATEGY, Domain::OneOf(&["at-most-once", "at-least-once"])),
    (GROUP_SIZE, Domain::Integer { min: 1, max: 255 }),
];

/// The arguments of stream queues and of plugins.
const UNSUPPORTED: [&str; 4] = [
    "x-max-age",
    "x-stream-max-segment-size-bytes",
    "x-initial-cluster-size",
    "x-message-deduplication",
];

/// A validated declaration. The order of the fields is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    durable: bool,
    auto_delete: bool,
    arguments: Arguments,
}

/// An argument of a declaration cannot be honored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid arg '{argument}': {reason}")]
#[non_exhaustive]
pub struct InvalidArgument {
    /// The name of the argument.
    pub argument: &'static str,
    reason: String,
}

/// A declaration differs from an existing queue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("inequivalent arg '{argument}': received {received} but current is {current}")]
#[non_exhaustive]
pub struct Inequivalence {
    /// The name of the first flag or argument that differs.
    pub argument: &'static str,
    received: String,
    current: String,
}

impl Inequivalence {
    fn new(argument: &'static str, received: Option<&Value>, current: Option<&Value>) -> Self {
        Self { argument, received: describe(received), current: describe(current) }
    }
}

fn describe(value: Option<&Value>) -> String {
    match value {
        Some(Value::Bool(flag)) => format!("'{flag}'"),
        Some(Value::Integer(integer)) => format!("'{integer}'"),
        Some(Value::Text(text)) => format!("'{text}'"),
        _ => "none".to_owned(),
    }
}

impl Domain {
    /// Returns the reason why `value` is invalid.
    fn check(self, value: &Value) -> Result<(), String> {
        match (self, value) {
            (Self::Integer { min, .. }, Value::Integer(integer)) if *integer < min => {
                Err(format!("it must be at least {min}, not {integer}"))
            }
            (Self::Integer { max, .. }, Value::Integer(integer)) if *integer > max => {
                Err(format!("it must be at most {max}, not {integer}"))
            }
            (Self::Integer { .. }, Value::Integer(_)) | (Self::Flag, Value::Bool(_)) => Ok(()),
            (Self::ShortText, Value::Text(text)) if text.len() <= Name::MAX_EXTENDED_BYTES => {
                Ok(())
            }
            (Self::OneOf(names), Value::Text(text)) if names.contains(&text.as_str()) => Ok(()),
            (Self::Integer { .. }, _) => Err("it must be an integer".to_owned()),
            (Self::Flag, _) => Err("it must be a boolean".to_owned()),
            (Self::ShortText, _) => {
                Err(format!("it must be a string of at most {} bytes", Name::MAX_EXTENDED_BYTES))
            }
            (Self::OneOf(names), _) => Err(format!("it must be one of {}", names.join(", "))),
        }
    }
}

/// Replaces a value that RabbitMQ does not check with one of the same effect in the argument's domain.
/// Returns `None` if the value has no effect.
fn normalize(argument: &str, value: &Value, is_quorum: bool) -> Option<Value> {
    let integer = match (argument, value.as_integer()) {
        (QUEUE_TYPE, _) if value.as_text() == Some("undefined") => return None,
        (DELIVERY_LIMIT, None) if is_quorum => return None,
        (DELIVERY_LIMIT, Some(limit)) if limit > MAX_DELIVERY_LIMIT => -1,
        (CONSUMER_TIMEOUT, None) if *value == Value::Null => return None,
        (CONSUMER_TIMEOUT, Some(..=0)) => TIMEOUT_CHECK_MS,
        // Any other type disables the timeout.
        (CONSUMER_TIMEOUT, timeout) => timeout.unwrap_or(MAX_TTL_MS).min(MAX_TTL_MS),
        (GROUP_SIZE, Some(size)) => size.min(u8::MAX.into()),
        _ => return Some(value.clone()),
    };
    Some(integer.into())
}

fn is_quorum(arguments: &Arguments) -> bool {
    arguments.get(QUEUE_TYPE).and_then(Value::as_text) == Some("quorum")
}

impl Declaration {
    /// Validates the arguments, and keeps those that have a meaning.
    ///
    /// # Errors
    ///
    /// Fails for the first argument that is invalid or not supported.
    pub fn new(
        durable: bool,
        auto_delete: bool,
        given: &Arguments,
    ) -> Result<Self, InvalidArgument> {
        let mut arguments = Arguments::new();
        for (argument, domain) in SETTINGS.into_iter().chain(HINTS) {
            let Some(value) = given.get(argument) else { continue };
            let Some(value) = normalize(argument, value, is_quorum(given)) else { continue };
            domain.check(&value).map_err(|reason| InvalidArgument { argument, reason })?;
            arguments.insert(argument, value);
        }
        let is_set =
            |name: &&str| given.get(name).is_some_and(|value| value.as_bool() != Some(false));
        if let Some(argument) = UNSUPPORTED.into_iter().find(is_set) {
            let reason = "stream queues and plugins are not supported".to_owned();
            return Err(InvalidArgument { argument, reason });
        }
        if given.get(DEAD_LETTER_ROUTING_KEY).is_some() && given.get(DEAD_LETTER_EXCHANGE).is_none()
        {
            let reason = format!("it requires '{DEAD_LETTER_EXCHANGE}'");
            return Err(InvalidArgument { argument: DEAD_LETTER_ROUTING_KEY, reason });
        }
        Ok(Self { durable, auto_delete, arguments })
    }

    /// Adds the defaults of a new queue.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn with_defaults(mut self) -> Self {
        if is_quorum(&self.arguments) && self.arguments.get(QUORUM_DEFAULTS).is_none() {
            self.arguments.insert(QUORUM_DEFAULTS, true);
        }
        self
    }

    /// Records the virtual host that creates the queue `name`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn claimed(mut self, name: &Name, namespace: &str) -> Self {
        virtual_host::claim(&mut self.arguments, name, namespace);
        self
    }

    /// Adopts the defaults and the virtual host of the declaration that this one replaces.
    ///
    /// # Errors
    ///
    /// Fails if the two name different virtual hosts.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn replacing(mut self, stored: &Self, name: &Name) -> Result<Self, NameCollision> {
        virtual_host::inherit(&mut self.arguments, &stored.arguments, name)?;
        Ok(if stored.has_quorum_defaults() { self.with_defaults() } else { self })
    }

    fn has_quorum_defaults(&self) -> bool {
        is_quorum(&self.arguments)
            && self.arguments.get(QUORUM_DEFAULTS).and_then(Value::as_bool) == Some(true)
    }

    pub(super) fn has_weighted_priorities(&self) -> bool {
        self.has_quorum_defaults() && self.arguments.get(MAX_PRIORITY).is_none()
    }

    /// The `durable` flag. It is only compared, because every queue is stored.
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        self.durable
    }

    /// The `auto_delete` flag.
    #[must_use]
    pub const fn is_auto_delete(&self) -> bool {
        self.auto_delete
    }

    /// The arguments that have a meaning.
    #[must_use]
    pub const fn arguments(&self) -> &Arguments {
        &self.arguments
    }

    /// Returns true if a dead letter without a route waits for one, instead of being discarded.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn keeps_unroutable_dead_letters(&self) -> bool {
        self.text(DEAD_LETTER_STRATEGY) == Some("at-least-once")
    }

    /// The requested number of replicas.
    #[must_use]
    pub fn replicas(&self) -> Option<u8> {
        self.number(GROUP_SIZE)
    }

    /// The settings of a new queue.
    #[must_use]
    pub fn config(&self) -> QueueConfig {
        let mut config = QueueConfig {
            max_messages: DECLARED_MAX_MESSAGES,
            max_bytes: DECLARED_MAX_BYTES,
            max_priority: self.number(MAX_PRIORITY).unwrap_or(0).min(TOP_LEVEL),
            ttl_ms: self.number(MESSAGE_TTL),
            ..QueueConfig::default()
        };
        if self.has_weighted_priorities() {
            config.max_priority = HIGH_PRIORITY;
        }
        let default_limit = self.has_quorum_defaults().then_some(DEFAULT_DELIVERY_LIMIT);
        let limit = self.number(DELIVERY_LIMIT).or(default_limit);
        let redeliveries = limit.and_then(|limit| u32::try_from(limit).ok());
        config.policy.max_deliveries = redeliveries.map(|count| count.saturating_add(1));
        config
    }

    /// The options of a new queue in `namespace`.
    #[must_use]
    pub fn options(&self, namespace: &str) -> QueueOptions {
        let overflow = self.text(OVERFLOW).and_then(LengthOverflow::from_name);
        let limit = LengthLimit {
            messages: self.number(MAX_LENGTH),
            bytes: self.number(MAX_LENGTH_BYTES),
            overflow: overflow.unwrap_or_default(),
        };
        let is_limited = limit.messages.is_some() || limit.bytes.is_some();
        let dead_letter_exchange = self.text(DEAD_LETTER_EXCHANGE).map(|exchange| {
            let routing_key = self.text(DEAD_LETTER_ROUTING_KEY).map(str::to_owned);
            DeadLetterExchange::new(exchange.to_owned(), routing_key)
        });
        let single_active = self.arguments.get(SINGLE_ACTIVE_CONSUMER).and_then(Value::as_bool);
        QueueOptions {
            declaration: Some(self.clone()),
            owner: None,
            auto_delete: self.auto_delete,
            expires_after_ms: self.number(EXPIRES),
            length_limit: is_limited.then_some(limit),
            dead_letter_exchange,
            single_active_consumer: single_active.unwrap_or(false),
            consumer_timeout_ms: self.number(CONSUMER_TIMEOUT),
            priority_range: self.number(MAX_PRIORITY).filter(|range| *range > TOP_LEVEL),
            namespace: namespace.to_owned(),
        }
    }

    /// Compares this declaration with an existing queue.
    ///
    /// If the queue was declared, each flag and argument must equal that of its declaration, or
    /// describe a setting that was changed since. Otherwise the arguments that are present must
    /// describe the queue's settings.
    ///
    /// # Errors
    ///
    /// Names the first flag or argument that differs.
    pub fn check_equivalent(
        &self,
        config: &QueueConfig,
        options: &QueueOptions,
    ) -> Result<(), Inequivalence> {
        let original = options.declaration.as_ref();
        let differing_flag = |argument, received: bool| {
            Inequivalence::new(argument, Some(&received.into()), Some(&(!received).into()))
        };
        if original.is_some_and(|original| original.durable != self.durable) {
            return Err(differing_flag("durable", self.durable));
        }
        let declared_auto_delete = original.map(|original| original.auto_delete);
        if self.auto_delete != options.auto_delete && Some(self.auto_delete) != declared_auto_delete
        {
            return Err(differing_flag("auto_delete", self.auto_delete));
        }
        if original.is_some_and(|original| original.arguments == self.arguments) {
            return Ok(());
        }
        let current = effective_arguments(config, options);
        let requested =
            [self.effective_arguments(), self.clone().with_defaults().effective_arguments()];
        let initial = original.map(Self::effective_arguments);
        for (argument, _) in SETTINGS {
            let received = self.arguments.get(argument);
            let is_in_effect =
                requested.iter().any(|requested| requested.get(argument) == current.get(argument));
            let is_changed = initial
                .as_ref()
                .is_none_or(|initial| initial.get(argument) != current.get(argument));
            let declared = original.and_then(|original| original.arguments.get(argument));
            if received != declared && !(is_changed && is_in_effect) {
                let current = if is_changed { current.get(argument) } else { declared };
                return Err(Inequivalence::new(argument, received, current));
            }
        }
        Ok(())
    }

    fn effective_arguments(&self) -> Arguments {
        effective_arguments(&self.config(), &self.options(""))
    }

    fn number<N: TryFrom<i64>>(&self, argument: &str) -> Option<N> {
        N::try_from(self.arguments.get(argument)?.as_integer()?).ok()
    }

    fn text(&self, argument: &str) -> Option<&str> {
        self.arguments.get(argument)?.as_text()
    }
}

/// Expresses the settings of a queue as arguments.
fn effective_arguments(config: &QueueConfig, options: &QueueOptions) -> Arguments {
    let limit = options.length_limit.unwrap_or_default();
    let redeliveries = config.policy.max_deliveries.map(|max| max.saturating_sub(1));
    let numbers = [
        (EXPIRES, options.expires_after_ms),
        (MESSAGE_TTL, config.ttl_ms),
        (MAX_LENGTH, limit.messages),
        (MAX_LENGTH_BYTES, limit.bytes),
        (MAX_PRIORITY, Some(options.priority_range.unwrap_or(config.max_priority).into())),
        (DELIVERY_LIMIT, redeliveries.map(u64::from)),
    ];
    let mut arguments = Arguments::new();
    for (argument, number) in numbers {
        if let Some(number) = number {
            arguments.insert(argument, i64::try_from(number).unwrap_or(i64::MAX));
        }
    }
    if let Some(target) = &options.dead_letter_exchange {
        arguments.insert(DEAD_LETTER_EXCHANGE, target.exchange.as_str());
        if let Some(routing_key) = &target.routing_key {
            arguments.insert(DEAD_LETTER_ROUTING_KEY, routing_key.as_str());
        }
    }
    arguments.insert(OVERFLOW, limit.overflow.as_str());
    arguments.insert(SINGLE_ACTIVE_CONSUMER, options.single_active_consumer);
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declare(arguments: &[(&str, Value)]) -> Result<Declaration, InvalidArgument> {
        Declaration::new(true, false, &arguments.iter().cloned().collect())
    }

    fn quorum() -> (&'static str, Value) {
        (QUEUE_TYPE, "quorum".into())
    }

    fn differing(
        arguments: &[(&str, Value)],
        config: &QueueConfig,
        options: &QueueOptions,
    ) -> Option<&'static str> {
        let checked = declare(arguments).unwrap().check_equivalent(config, options);
        checked.err().map(|error| error.argument)
    }

    #[test]
    fn invalid_or_unsupported_argument_is_named() {
        let cases = [
            (EXPIRES, Value::Integer(0)),
            (MESSAGE_TTL, Value::Integer(-1)),
            (MESSAGE_TTL, "100".into()),
            (MESSAGE_TTL, Value::Integer(MAX_TTL_MS + 1)),
            (MAX_LENGTH, Value::Null),
            (MAX_PRIORITY, Value::Integer(256)),
            (OVERFLOW, "drop-tail".into()),
            (DEAD_LETTER_EXCHANGE, Value::Integer(1)),
            (DEAD_LETTER_EXCHANGE, "x".repeat(256).as_str().into()),
            (DEAD_LETTER_ROUTING_KEY, "without an exchange".into()),
            (SINGLE_ACTIVE_CONSUMER, "true".into()),
            ("x-queue-type", "stream".into()),
            ("x-max-age", "7D".into()),
        ];
        for (argument, value) in cases {
            assert_eq!(declare(&[(argument, value)]).unwrap_err().argument, argument);
        }
    }

    #[test]
    fn arguments_become_settings() {
        let declaration = declare(&[
            (MESSAGE_TTL, Value::Integer(0)),
            (MAX_PRIORITY, Value::Integer(255)),
            (DELIVERY_LIMIT, Value::Integer(2)),
            (MAX_LENGTH, Value::Integer(0)),
            (DEAD_LETTER_EXCHANGE, "".into()),
        ])
        .unwrap();
        let config = declaration.config();
        assert_eq!(config.ttl_ms, Some(0));
        assert_eq!(config.max_priority, 31);
        assert_eq!(config.policy.max_deliveries, Some(3));
        let options = declaration.options("v.");
        assert_eq!(options.priority_range, Some(255));
        assert_eq!(options.length_limit.unwrap().messages, Some(0));
        assert_eq!(options.dead_letter_exchange.unwrap().exchange, "");

        let unlimited = declare(&[(DELIVERY_LIMIT, Value::Integer(-1))]).unwrap();
        assert_eq!(unlimited.config().policy.max_deliveries, None);
    }

    #[test]
    fn values_that_rabbitmq_does_not_check_get_equivalent_settings() {
        let deliveries = |limit: Value| {
            let declaration = declare(&[quorum(), (DELIVERY_LIMIT, limit)]).unwrap();
            declaration.with_defaults().config().policy.max_deliveries
        };
        assert_eq!(deliveries(MAX_DELIVERY_LIMIT.into()), Some(1_000_000));
        assert_eq!(deliveries(i64::from(u32::MAX).into()), None);
        assert_eq!(deliveries(Value::Integer(-1)), None);
        assert_eq!(deliveries("5".into()), Some(21));
        for (given, timeout_ms) in [
            (Value::Integer(30 * 86_400_000), Some(30 * 86_400_000)),
            (Value::Integer(i64::MAX), Some(MAX_TTL_MS.cast_unsigned())),
            (Value::Bool(false), Some(MAX_TTL_MS.cast_unsigned())),
            (Value::Integer(0), Some(60_000)),
            (Value::Null, None),
        ] {
            let options = declare(&[(CONSUMER_TIMEOUT, given)]).unwrap().options("");
            assert_eq!(options.consumer_timeout_ms, timeout_ms);
        }
        assert_eq!(declare(&[(GROUP_SIZE, i64::MAX.into())]).unwrap().replicas(), Some(u8::MAX));
    }

    #[test]
    fn only_new_quorum_queue_gets_defaults() {
        let name = Name::extended("q").unwrap();
        let old = declare(&[quorum()]).unwrap();
        let new = old.clone().with_defaults();
        for (stored, max_deliveries) in [(&old, None), (&new, Some(21))] {
            let config = stored.config();
            let options = stored.options("");
            assert_eq!(config.policy.max_deliveries, max_deliveries);
            assert_eq!(options.has_weighted_priorities(&config), max_deliveries.is_some());
            assert_eq!(differing(&[quorum()], &config, &options), None);
            assert_eq!(old.clone().replacing(stored, &name).as_ref(), Ok(stored));
        }
        assert!(!old.options("").has_weighted_priorities(&new.config()));
        let changed = QueueConfig { max_priority: 9, ..new.config() };
        assert!(!new.options("").has_weighted_priorities(&changed));
        let classic = declare(&[]).unwrap();
        assert_eq!(classic.clone().with_defaults(), classic);
    }

    #[test]
    fn omitted_delivery_limit_matches_changed_limit_of_either_default() {
        let original = declare(&[quorum(), (DELIVERY_LIMIT, Value::Integer(3))]).unwrap();
        for (max_deliveries, difference) in
            [(None, None), (Some(21), None), (Some(9), Some(DELIVERY_LIMIT))]
        {
            let mut config = original.config();
            config.policy.max_deliveries = max_deliveries;
            assert_eq!(differing(&[quorum()], &config, &original.options("")), difference);
        }
    }

    #[test]
    fn declared_queue_requires_same_flags_and_arguments() {
        let ttl = (MESSAGE_TTL, Value::Integer(5));
        let original = declare(&[ttl.clone(), ("x-queue-type", "quorum".into())]).unwrap();
        let config = original.config();
        let options = original.options("");
        let unknown = ("x-team", "billing".into());
        assert_eq!(differing(&[ttl.clone(), unknown], &config, &options), None);
        assert_eq!(differing(&[], &config, &options), Some(MESSAGE_TTL));
        let default_overflow = (OVERFLOW, "drop-head".into());
        assert_eq!(differing(&[ttl, default_overflow], &config, &options), Some(OVERFLOW));
        for (durable, auto_delete, flag) in [(false, false, "durable"), (true, true, "auto_delete")]
        {
            let other = Declaration::new(durable, auto_delete, original.arguments()).unwrap();
            assert_eq!(other.check_equivalent(&config, &options).unwrap_err().argument, flag);
        }
    }

    #[test]
    fn changed_setting_accepts_original_and_new_value() {
        let ttl = |ms| [(MESSAGE_TTL, Value::Integer(ms))];
        let original = declare(&ttl(5)).unwrap();
        let config = QueueConfig { ttl_ms: Some(9), ..original.config() };
        let options = original.options("");
        assert_eq!(differing(&ttl(5), &config, &options), None);
        assert_eq!(differing(&ttl(9), &config, &options), None);
        let error = declare(&ttl(7)).unwrap().check_equivalent(&config, &options).unwrap_err();
        assert_eq!(
            error.to_string(),
            "inequivalent arg 'x-message-ttl': received '7' but current is '9'"
        );
    }

    #[test]
    fn undeclared_queue_accepts_arguments_that_are_in_effect() {
        let config = QueueConfig { ttl_ms: Some(9), ..QueueConfig::default() };
        let options = QueueOptions::default();
        assert_eq!(differing(&[], &config, &options), None);
        let in_effect = [(MESSAGE_TTL, Value::Integer(9)), (MAX_PRIORITY, Value::Integer(9))];
        assert_eq!(differing(&in_effect, &config, &options), None);
        let limit = [(MAX_LENGTH, Value::Integer(1))];
        assert_eq!(differing(&limit, &config, &options), Some(MAX_LENGTH));
    }
}
