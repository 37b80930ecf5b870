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
    RabbitMq,
    Nats,
    Redis,
    /// Redis behind its HTTP front end.
    Webdis,
}

impl System {
    pub(super) const ALL: [Self; 9] = [
        Self::Quartet,
        Self::Etcd,
        Self::Nginx,
        Self::HaProxy,
        Self::Backend,
        Self::RabbitMq,
        Self::Nats,
        Self::Redis,
        Self::Webdis,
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
        }
    }

    /// Describes the guarantee behind an acknowledged write or, for a proxy, its setup.
    pub(crate) const fn durability(self) -> &'static str {
        match self {
            Self::Quartet => "acknowledges after fdatasync on a majority (not configurable)",
            Self::Etcd => "acknowledges after fdatasync on a majority (no --unsafe-no-fsync)",
            Self::Nginx => "one worker, serving a static file of the same size",
            Self::HaProxy => "one thread, pooled upstream connections",
            Self::Backend => "the upstream: nginx with one worker",
            Self::RabbitMq => "quorum queue; confirms after fdatasync on a majority",
            Self::Nats => {
                "JetStream, `sync_interval: always`; acknowledges after fsync on a majority"
            }
            Self::Redis => {
                "stream, `appendfsync always`; acknowledges after fdatasync on the primary and \
                 replicates asynchronously"
            }
            Self::Webdis => {
                "HTTP front end for Redis, `appendfsync always`; acknowledges after fdatasync on \
                 the primary and replicates asynchronously"
            }
        }
    }
}
