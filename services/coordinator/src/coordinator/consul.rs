//! Proposes the commands of the Consul-compatible API.

use super::{Coordinator, SpaceUse};
use crate::error::{CommandError, Failure};
use crate::store::consul::{ConsulAuthor, ConsulCommand, ConsulError, ConsulReply, KvEntry, KvOp};
use crate::store::{Caller, KeyRange, Permission, PermissionKind, Store, Subject};
use crate::trace;

impl Coordinator {
    /// Applies a command, or its closest older form while a member does not support it.
    pub(crate) async fn consul(
        &self,
        command: ConsulCommand,
    ) -> Result<ConsulReply, CommandError<ConsulError>> {
        let result = self.propose_consul(&command).await;
        if matches!(result, Err(CommandError::Failed(Failure::Outdated { .. })))
            && let Some(older) = command.into_version_6()
        {
            return Box::pin(self.propose_consul(&older)).await;
        }
        result
    }

    async fn propose_consul(
        &self,
        command: &ConsulCommand,
    ) -> Result<ConsulReply, CommandError<ConsulError>> {
        let author = self.consul_author()?;
        let space = match command.adds_data() {
            true => SpaceUse::Grows,
            false if command.is_freeing() => SpaceUse::Frees,
            false => SpaceUse::Little,
        };
        if command.adds_data() && self.inner.shared_store.is_over_memory_limit() {
            Box::pin(self.wait_for_memory()).await?;
        }
        let surcharge = self.surcharge_bytes();
        let encoded = command.encode(self.stamp(surcharge), &author);
        let span = trace::consul_command(command);
        let outcome = span.instrument(self.replicate(encoded, space)).await;
        let reply = outcome.map(|outcome| outcome.consul.expect("a Consul command has a reply"));
        trace::finish_consul(span, reply.as_ref().map_err(|failure| *failure));
        reply?.map_err(|mut error| {
            if let ConsulError::NoSpace(full) = &mut error {
                full.used += surcharge;
                full.quota += surcharge;
            }
            CommandError::Refused(error)
        })
    }

    /// Runs a transaction that only reads.
    pub(crate) fn read_consul(
        &self,
        store: &Store,
        ops: Vec<KvOp>,
    ) -> Result<Vec<KvEntry>, CommandError<ConsulError>> {
        let identity = store.auth.identify_subject(&self.subject, self.now_ms());
        store.read_consul(identity.map_err(Failure::Denied)?, ops).map_err(CommandError::Refused)
    }

    fn consul_author(&self) -> Result<ConsulAuthor, Failure> {
        Ok(match &self.subject {
            Subject::Anonymous => ConsulAuthor::Caller(Caller::Anonymous),
            Subject::Token(token) => {
                ConsulAuthor::Caller(Caller::Token(token.digest_at(self.now_ms())))
            }
            Subject::Node => ConsulAuthor::Caller(Caller::Node),
            Subject::Granted(granted) if granted.is_root => {
                let all = Permission { kind: PermissionKind::ReadWrite, range: KeyRange::all() };
                ConsulAuthor::Granted(vec![all])
            }
            Subject::Granted(granted) | Subject::Observer(granted) => {
                ConsulAuthor::Granted(granted.permissions.clone())
            }
            Subject::Rejected(denied) => return Err(Failure::Denied(*denied)),
            Subject::Certificate(name) => ConsulAuthor::Certificate(name.to_string()),
        })
    }
}
