//! Declares and deletes exchanges.

use amqp::method::{ExchangeDeclare, ExchangeDelete};
use amqp::{Exception, ReplyCode};
use api::auth::Role;
use broker_core::encoding::amqp::arguments;
use broker_core::exchanges::{ExchangeError, check_command};
use messaging::catalog::Changed;
use messaging::ids::Name;
use messaging::routing::{
    Deletion, Exchange, ExchangeSpec, RoutingCommand, RoutingError, virtual_host,
};

use super::RESERVED_PREFIX;
use crate::client::Client;
use crate::errors::{access_refused, exception, precondition_failed, with_retries};

const ALTERNATE_EXCHANGE: &str = "alternate-exchange";
/// The argument with which `quartet apply` marks an alternate exchange from a RabbitMQ policy.
const POLICY_ALTERNATE: &str = "x-quartet-alternate-from-policy";

impl Client {
    pub(crate) async fn declare_exchange(
        &self,
        declare: &ExchangeDeclare,
    ) -> Result<(), Exception> {
        if declare.passive {
            let name = self.exchange_name(&declare.exchange)?;
            self.may_inspect(&name)?;
            let get = || async {
                if !self.sees_all_hosts() {
                    self.check_exchange_name(&name).await?;
                }
                let found = self.broker().exchanges.get(&name).await;
                found.map(drop).map_err(|error| self.exchange_exception(error))
            };
            return with_retries(get).await;
        }
        let result = with_retries(|| async {
            let changed = self.create_exchange(declare).await?;
            self.check_exchange_name(&self.exchange_name(&declare.exchange)?).await?;
            Ok(changed)
        });
        let result = result.await;
        self.audit_change("exchange.declare", &declare.exchange, result)
    }

    /// Creates an exchange, or checks that the existing one is equivalent.
    async fn create_exchange(&self, declare: &ExchangeDeclare) -> Result<Changed, Exception> {
        let mut spec = self.exchange_spec(declare)?;
        let name = self.exchange_name(&declare.exchange)?;
        self.may_declare(&name)?;
        virtual_host::claim(&mut spec.arguments, &name, self.virtual_host.namespace());
        match self.declare_spec(name.clone(), spec.clone()).await {
            // As in RabbitMQ, a declaration does not repeat what a policy has set.
            Err(error)
                if error.code == ReplyCode::PreconditionFailed && spec.alternate.is_none() =>
            {
                spec.alternate = Some(self.policy_alternate(&name).await?.ok_or(error)?);
                self.declare_spec(name, spec).await
            }
            result => result,
        }
    }

    /// Returns the alternate of an existing exchange, if it comes from a policy.
    async fn policy_alternate(&self, name: &Name) -> Result<Option<Name>, Exception> {
        let catalog = self.broker().node.current_catalog().await.map_err(exception)?;
        let Some(exchange) = catalog.routing().exchange(name) else { return Ok(None) };
        let is_from_policy = exchange.spec.arguments.get(POLICY_ALTERNATE).is_some();
        Ok(exchange.spec.alternate.clone().filter(|_| is_from_policy))
    }

    async fn declare_spec(&self, name: Name, spec: ExchangeSpec) -> Result<Changed, Exception> {
        let exchanges = &self.broker().exchanges;
        if let Err(denied) = self.may_create_exchange(&name, &spec) {
            let catalog = self.broker().node.current_catalog().await.map_err(exception)?;
            return match check_command(&catalog, &RoutingCommand::Declare { name, spec }) {
                Ok(Changed::Unchanged) => Ok(Changed::Unchanged),
                Err(error @ ExchangeError::Routing(RoutingError::Inequivalent { .. })) => {
                    Err(self.exchange_exception(error))
                }
                _ => Err(denied),
            };
        }
        exchanges.declare(name, spec).await.map_err(|error| self.exchange_exception(error))
    }

    fn may_create_exchange(&self, name: &Name, spec: &ExchangeSpec) -> Result<(), Exception> {
        self.reject_reserved(name)?;
        self.may(Role::Admin, name.as_str())?;
        match &spec.alternate {
            Some(alternate) => self.may(Role::Write, alternate.as_str()),
            None => Ok(()),
        }
    }

    fn reject_reserved(&self, name: &Name) -> Result<(), Exception> {
        let local = self.virtual_host.local(name);
        if local.starts_with(RESERVED_PREFIX) || Exchange::built_in(name.as_str()).is_some() {
            let detail = format!("exchange name '{local}' contains reserved prefix 'amq.*'");
            return Err(access_refused(detail));
        }
        Ok(())
    }

    fn exchange_spec(&self, declare: &ExchangeDeclare) -> Result<ExchangeSpec, Exception> {
        let kind = declare.kind.parse().map_err(|error: RoutingError| {
            // These are the types of RabbitMQ's plugins.
            if declare.kind.starts_with("x-") {
                Exception::new(ReplyCode::NotImplemented, error.to_string())
            } else {
                precondition_failed(error)
            }
        })?;
        let mut table = declare.arguments.clone();
        let alternate = match table.remove(ALTERNATE_EXCHANGE) {
            None => None,
            Some(value) => match value.as_str() {
                // The default exchange routes nothing as an alternate exchange.
                Some("") => None,
                None => {
                    return Err(precondition_failed(
                        "invalid arg 'alternate-exchange': it must be a string",
                    ));
                }
                Some(exchange) => Some(self.virtual_host.qualify(exchange)?),
            },
        };
        let mut spec = ExchangeSpec::new(kind);
        spec.durable = declare.durable;
        spec.auto_delete = declare.auto_delete;
        spec.internal = declare.internal;
        spec.alternate = alternate;
        spec.arguments = arguments(&table);
        Ok(spec)
    }

    pub(crate) async fn delete_exchange(&self, delete: &ExchangeDelete) -> Result<(), Exception> {
        let result = with_retries(|| async {
            let name = self.exchange_name(&delete.exchange)?;
            self.reject_reserved(&name)?;
            self.may(Role::Admin, name.as_str())?;
            self.check_exchange_name(&name).await?;
            let deletion = if delete.if_unused { Deletion::IfUnused } else { Deletion::Always };
            let deleted = self.broker().exchanges.delete(name, deletion).await;
            deleted.map_err(|error| self.exchange_exception(error))
        });
        self.audit_change("exchange.delete", &delete.exchange, result.await)
    }

    /// Audits a method unless it has changed nothing, as most declarations do.
    pub(super) fn audit_change(
        &self,
        action: &str,
        name: &str,
        result: Result<Changed, Exception>,
    ) -> Result<(), Exception> {
        if !matches!(result, Ok(Changed::Unchanged)) {
            self.audit(action, name, &result);
        }
        result.map(drop)
    }

    pub(super) fn exchange_exception(&self, error: ExchangeError) -> Exception {
        let virtual_host = &self.virtual_host;
        let error = match error {
            ExchangeError::Routing(error) => error,
            error => return exception(error),
        };
        match error {
            RoutingError::NoExchange(name) => virtual_host.not_found("exchange", &name),
            RoutingError::NoQueue(name) => virtual_host.not_found("queue", &name),
            RoutingError::BuiltIn(_) => access_refused(error),
            RoutingError::Inequivalent { exchange, setting, received, current } => {
                let exchange = virtual_host.describe("exchange", &exchange);
                precondition_failed(format!(
                    "inequivalent arg '{setting}' for {exchange}: received {received} but current \
                     is {current}"
                ))
            }
            _ => precondition_failed(error),
        }
    }
}
