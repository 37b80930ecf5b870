//! The clients' handling of responses.

use consensus::GroupId;
use messaging::partition::{PartitionReply, Producer};
use messaging::queue::QueueReply;
use messaging::subscription::SettleReply;
use sim::Check;

use super::clients::{Op, ProducerState, Request, Settlement};
use super::host::Outcome;
use super::state_machine::Reply;
use super::world::World;

impl World {
    /// Completes a client's request with its outcome.
    pub(super) fn respond(&mut self, op: u64, outcome: Outcome) -> Check {
        let Some(Op { request, .. }) = self.clients.ops.remove(&op) else { return Ok(()) };
        let now = self.now;
        let clients = &mut self.clients;
        if matches!(outcome, Outcome::Unknown) {
            clients.done.unknown += 1;
        }
        match (request, outcome) {
            (Request::Send { group, body, .. }, Outcome::Reply(Reply::Queue(reply))) => match reply
            {
                QueueReply::Sent(replies) => {
                    clients.done.sends += 1;
                    self.log.sent(group, body, replies[0].id.0)
                }
                QueueReply::Refused(_) => {
                    clients.done.refused += 1;
                    Ok(())
                }
                other => Err(format!("unexpected reply to a send: {other:?}")),
            },
            (
                Request::Send { dedup: false, body, .. }
                | Request::Publish { producer: None, body, .. },
                Outcome::NotDone,
            ) => self.log.denied(body),
            (request @ Request::Send { dedup: true, .. }, _) => {
                clients.retries.push(request);
                Ok(())
            }
            (
                Request::Publish { group, body, producer, .. },
                Outcome::Reply(Reply::Partition(reply)),
            ) => {
                clients.done.publishes += 1;
                let first = match reply {
                    PartitionReply::Published(published) => Some(published.first.0),
                    PartitionReply::Repeated { result, .. } => {
                        result.map(|published| published.first.0)
                    }
                    PartitionReply::Fenced(_) => return self.fenced(group, producer),
                    other => return Err(format!("unexpected reply to a publish: {other:?}")),
                };
                if let Some(Producer { epoch, seq, .. }) = producer {
                    let one = clients.producers.entry(group).or_default();
                    if (one.epoch, one.seq) == (epoch, seq) {
                        *one = ProducerState { epoch, seq: seq + 1, open: None };
                    }
                }
                first.map_or(Ok(()), |first| self.log.sent(group, body, first))
            }
            (Request::Settle { message, act: Settlement::Ack }, Outcome::Reply(reply)) => {
                let settled = match reply {
                    Reply::Queue(QueueReply::Settled(replies))
                    | Reply::Partition(PartitionReply::Settled(replies)) => replies[0],
                    other => return Err(format!("unexpected reply to an ack: {other:?}")),
                };
                if settled == SettleReply::Settled {
                    clients.done.acks += 1;
                    return self.log.acked(&message, now);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Checks that only a producer of an older epoch is fenced.
    fn fenced(&mut self, group: GroupId, producer: Option<Producer>) -> Check {
        let one = &self.clients.producers[&group];
        match producer {
            Some(producer) if producer.epoch < one.epoch => Ok(()),
            other => Err(format!("{other:?} was fenced from {group}, now at {one:?}")),
        }
    }

    /// Implements [`Bug::EarlyResponse`](super::Bug): acknowledges a write before it is committed.
    pub(super) fn acknowledge_early(&mut self, op: u64) -> Check {
        let Some(Op { request, .. }) = self.clients.ops.remove(&op) else { return Ok(()) };
        if let Request::Send { group, body, .. } | Request::Publish { group, body, .. } = request {
            self.log.acknowledged_early(group, body);
            if let Some(one) = self.clients.producers.get_mut(&group)
                && let Some(Request::Publish { body: open, .. }) = &one.open
                && *open == body
            {
                one.open = None;
                one.seq += 1;
            }
        }
        Ok(())
    }
}
