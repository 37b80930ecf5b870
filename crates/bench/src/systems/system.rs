//! The names of the measured systems, and their durability guarantees.

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum System {
    Quartet,
    Etcd,
    /// The baseline for reads, and one of the compared proxies.
    Nginx,
    HaProxy,
    /// The upstream server behind the proxies.
    Backend,
    Kafka,
    RabbitMq,
    Nats,
    Redis,
    /// Redis behind its HTTP front end.
    Webdis,
    // The same products with their default settings, which acknowledge writes without syncing them.
    #[serde(rename = "kafka-default")]
    KafkaDefault,
    #[serde(rename = "nats-default")]
    NatsDefault,
    #[serde(rename = "redis-default")]
    RedisDefault,
    #[serde(rename = "webdis-default")]
    WebdisDefault,
}

impl System {
    pub(super) const ALL: [Self; 14] = [
        Self::Quartet,
        Self::Etcd,
        Self::Nginx,
        Self::HaProxy,
        Self::Backend,
        Self::Kafka,
        Self::RabbitMq,
        Self::Nats,
        Self::Redis,
        Self::Webdis,
        Self::KafkaDefault,
        Self::NatsDefault,
        Self::RedisDefault,
        Self::WebdisDefault,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Quartet => "quartet",
            Self::Etcd => "etcd",
            Self::Nginx => "nginx",
            Self::HaProxy => "haproxy",
            Self::Backend => "backend",
            Self::RabbitMq => "rabbitmq",
            Self::Nats => "nats",
            Self::Redis => "redis",
            Self::Webdis => "webdis",
            Self::Kafka => "kafka",
            Self::KafkaDefault => "kafka-default",
            Self::NatsDefault => "nats-default",
            Self::RedisDefault => "redis-default",
            Self::WebdisDefault => "webdis-default",
        }
    }

    /// Returns the variant of the same product that syncs a write before it acknowledges it.
    pub(crate) const fn product(self) -> Self {
        match self {
            Self::KafkaDefault => Self::Kafka,
            Self::NatsDefault => Self::Nats,
            Self::RedisDefault => Self::Redis,
            Self::WebdisDefault => Self::Webdis,
            other => other,
        }
    }

    /// Returns true if the system acknowledges writes without syncing them. No target compares
    /// Quartet with such a system.
    pub(crate) fn skips_sync(self) -> bool {
        self != self.product()
    }

    /// Describes the guarantee behind an acknowledged write or, for a proxy, its setup.
    pub(crate) const fn durability(self) -> &'static str {
        match self {
            Self::Quartet => "acknowledges after fdatasync on a majority (not configurable)",
            Self::Etcd => "acknowledges after fdatasync on a majority (no --unsafe-no-fsync)",
            Self::Nginx => "one worker, serving a static file of the same size",
            Self::HaProxy => "one thread, pooled upstream connections",
            Self::Backend => "the upstream: nginx with one worker",
            Self::Kafka => {
                "`flush.messages=1`, `acks=all`; acknowledges after fsync on all in-sync replicas"
            }
            Self::KafkaDefault => {
                "default settings, `acks=all`; acknowledges once all in-sync replicas have written \
                 to the page cache, without fsync"
            }
            Self::RabbitMq => {
                "quorum queue; confirms after fdatasync on a majority, which is its default"
            }
            Self::Nats => {
                "JetStream, `sync_interval: always`; acknowledges after fsync on a majority"
            }
            Self::NatsDefault => {
                "JetStream, default settings; acknowledges without fsync, and syncs every 2 minutes"
            }
            Self::Redis => {
                "`appendfsync always`; acknowledges after fdatasync on the primary and replicates \
                 asynchronously"
            }
            Self::RedisDefault => {
                "default settings; acknowledges from the primary's memory, with periodic snapshots \
                 and no append-only file"
            }
            Self::Webdis => {
                "HTTP front end for Redis, `appendfsync always`; acknowledges after fdatasync on \
                 the primary and replicates asynchronously"
            }
            Self::WebdisDefault => {
                "HTTP front end for Redis, default settings; acknowledges from the primary's \
                 memory, with periodic snapshots and no append-only file"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_name_matches_table_name_and_marks_default_durability() {
        for system in System::ALL {
            assert_eq!(serde_json::to_value(system).unwrap(), system.name());
            assert_eq!(system.skips_sync(), system.name().ends_with("-default"));
        }
    }
}
