//! Declares and deletes exchanges and bindings.

use std::sync::Arc;

use api::problem::Code;
use chassis::problem::Problem;
use futures_util::future::BoxFuture;
use messaging::catalog::{Catalog, Changed};
use messaging::ids::Name;
use messaging::routing::{
    Binding, Deletion, Destination, Exchange, ExchangeSpec, RoutingCommand, RoutingError,
};
use raft_node::ProposeError;

use super::Exchanges;
use crate::directory::{INTERNAL_QUEUES, is_coordinator_topic};
use crate::error::{AdminError, LogError};
use crate::features::Feature;
use crate::retry::{Backoff, Failure, Limit, Retry};

/// An attempt fails only if a concurrent change makes the command invalid, and the next attempt
/// normally reports the reason.
const MAX_ATTEMPTS: u32 = 8;

/// The reason that an exchange or binding was not read or changed.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error(transparent)]
    Routing(#[from] RoutingError),
    #[error(transparent)]
    Admin(#[from] AdminError),
}

impl From<LogError> for ExchangeError {
    fn from(error: LogError) -> Self {
        Self::Admin(error.into())
    }
}

impl From<ExchangeError> for Problem {
    fn from(error: ExchangeError) -> Self {
        let error = match error {
            ExchangeError::Routing(error) => error,
            ExchangeError::Admin(error) => return error.into(),
        };
        let code = match error {
            RoutingError::NoExchange(_) => Code::NotFound,
            RoutingError::NoQueue(_) => Code::QueueNotFound,
            RoutingError::NoTopic(_) => Code::TopicNotFound,
            RoutingError::NoSubscription { .. } => Code::SubscriptionNotFound,
            RoutingError::Inequivalent { .. } | RoutingError::InUse(_) => Code::Conflict,
            RoutingError::Limit { .. } => Code::LimitReached,
            _ => Code::InvalidRequest,
        };
        Self::from_error(code, &error)
    }
}

/// Returns the effect that a command would have on `catalog`, or the reason for its rejection.
pub fn check_command(
    catalog: &Catalog,
    command: &RoutingCommand,
) -> Result<Changed, ExchangeError> {
    if let RoutingCommand::Bind(binding) = command {
        check_destination(&binding.destination)?;
    }
    let changed = catalog.check_routing(command)?;
    if changed != Changed::Unchanged {
        Feature::Exchanges.check(catalog)?;
        if command.has_plugin_type() {
            Feature::PluginExchanges.check(catalog)?;
        }
    }
    Ok(changed)
}

fn check_destination(destination: &Destination) -> Result<(), RoutingError> {
    match destination {
        Destination::Queue(name) if INTERNAL_QUEUES.contains(&name.as_str()) => {
            Err(RoutingError::Invalid(format!("queue `{name}` is internal, and cannot be bound")))
        }
        Destination::Topic(name) if is_coordinator_topic(name.as_str()) => {
            Err(RoutingError::NoTopic(name.clone()))
        }
        _ => Ok(()),
    }
}

impl Exchanges {
    /// Creates an exchange, or checks that the existing one is equivalent.
    pub fn declare(
        &self,
        name: Name,
        spec: ExchangeSpec,
    ) -> BoxFuture<'_, Result<Changed, ExchangeError>> {
        self.change(RoutingCommand::Declare { name, spec })
    }

    /// Returns an exchange after a read barrier.
    pub fn get<'a>(
        &'a self,
        name: &'a Name,
    ) -> BoxFuture<'a, Result<Arc<Exchange>, ExchangeError>> {
        Box::pin(async move {
            let exchange = self.freshness.catch_up().await?.routing.exchange(name);
            Ok(exchange.ok_or_else(|| RoutingError::NoExchange(name.clone()))?)
        })
    }

    /// Deletes an exchange with its bindings. The result for a missing one is [`Changed::Unchanged`].
    pub fn delete(
        &self,
        name: Name,
        deletion: Deletion,
    ) -> BoxFuture<'_, Result<Changed, ExchangeError>> {
        self.change(RoutingCommand::Delete { name, deletion })
    }

    /// Adds a binding, unless it exists.
    pub fn bind(&self, binding: Binding) -> BoxFuture<'_, Result<Changed, ExchangeError>> {
        self.change(RoutingCommand::Bind(binding))
    }

    /// Removes a binding. The result for a missing one is [`Changed::Unchanged`].
    pub fn unbind(&self, binding: Binding) -> BoxFuture<'_, Result<Changed, ExchangeError>> {
        self.change(RoutingCommand::Unbind(binding))
    }

    /// Applies a command, and returns once every live broker routes accordingly. A command without an
    /// effect writes nothing.
    pub fn change(&self, command: RoutingCommand) -> BoxFuture<'_, Result<Changed, ExchangeError>> {
        Box::pin(async move {
            let changed = self.commit(&command).await?;
            let incomplete = |error: LogError| AdminError::Incomplete(error.into());
            let catalog =
                self.node.local_catalog().await.map_err(|error| incomplete(error.into()))?;
            // Without an effect, the command may repeat a change that is still spreading. A broker of
            // an older release cannot take part, but then no such change exists.
            if Feature::Exchanges.is_supported(&catalog) {
                self.freshness.spread(&catalog).await.map_err(incomplete)?;
            }
            Ok(changed)
        })
    }

    async fn commit(&self, command: &RoutingCommand) -> Result<Changed, ExchangeError> {
        let reclaims_space =
            matches!(command, RoutingCommand::Delete { .. } | RoutingCommand::Unbind(_));
        // The effect of an attempt whose outcome is unknown.
        let mut uncertain = None;
        // Every command is idempotent.
        let mut retry = Retry::new(Backoff::NONE, Limit::Attempts(MAX_ATTEMPTS)).idempotent(true);
        loop {
            let catalog =
                self.node.current_catalog().await.map_err(|error| retry.give_up(error))?;
            let effect = check_command(&catalog, command)?;
            if effect == Changed::Unchanged {
                return Ok(uncertain.unwrap_or(effect));
            }
            let payload = command.payload(self.node.now_ms());
            let proposed = if reclaims_space {
                self.node.catalog.propose_freeing(payload).await
            } else {
                self.node.catalog.propose(payload).await
            };
            let (error, failure) = match proposed.map(|applied| applied.reply) {
                Ok(Ok(changed)) => return Ok(changed),
                Ok(Err(_)) => (AdminError::Stale, Failure::Transient),
                Err(error @ ProposeError::Indeterminate) => {
                    uncertain = Some(effect);
                    (error.into(), Failure::Unknown)
                }
                Err(error) => (error.into(), Failure::Permanent),
            };
            retry.next(error, failure)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use consensus::NodeId;
    use messaging::catalog::{BrokerRegistration, CatalogCommand};
    use messaging::frame::{self, Records};
    use messaging::routing::ExchangeType;

    use super::*;

    #[test]
    fn plugin_type_is_rejected_until_every_broker_supports_it() {
        let mut catalog = Catalog::default();
        for (version, is_supported) in [(13, false), (14, true)] {
            let announced = BrokerRegistration {
                name: "broker-1".to_owned(),
                client_url: "http://broker-1:1".to_owned(),
                peer_url: "http://broker-1:2".to_owned(),
                zone: String::new(),
                version,
            };
            let register = CatalogCommand::Announce { node: NodeId(1), announced };
            catalog.apply(&frame::encode(1, &register, &Records::default())).unwrap();
            let declare = |kind| {
                let spec = ExchangeSpec::new(kind);
                check_command(
                    &catalog,
                    &RoutingCommand::Declare { name: "x".parse().unwrap(), spec },
                )
            };
            assert!(declare(ExchangeType::Topic).is_ok());
            assert_eq!(declare(ExchangeType::JmsTopic).is_ok(), is_supported);
        }
    }
}
