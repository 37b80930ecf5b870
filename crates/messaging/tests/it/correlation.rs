//! Tests of the correlation index, which finds replies for request-reply.

use messaging::ids::MessageId;
use messaging::queue::{Outgoing, QueueCommand, SettleReason};

use crate::host::QueueHost;

fn reply(correlation: u64) -> Outgoing {
    Outgoing { correlation: Some(correlation), ..Outgoing::default() }
}

#[test]
fn first_reply_is_indexed_until_removed() {
    let mut host = QueueHost::new();
    host.send(&[1], &Outgoing::default());
    host.send(&[2], &reply(7));
    assert_eq!(host.queue.take_answered(), [7]);
    host.send(&[3, 4], &reply(7));
    host.send(&[5], &reply(8));
    assert_eq!(host.queue.take_answered(), [8]);
    let found = |host: &QueueHost, hash| host.queue.by_correlation(hash).map(|id| id.0);
    assert_eq!((found(&host, 7), found(&host, 8), found(&host, 9)), (Some(2), Some(5), None));

    let snapshot = host.queue.snapshot()();
    host.queue.restore(&snapshot).unwrap();
    assert_eq!(host.queue.by_correlation(7), Some(MessageId(2)));
    host.settle(2, 0, SettleReason::Expired);
    assert_eq!((found(&host, 7), found(&host, 8)), (None, Some(5)));
    host.send(&[6], &reply(7));
    assert_eq!(found(&host, 7), Some(6));
    host.propose(&QueueCommand::Purge);
    assert_eq!((found(&host, 7), found(&host, 8)), (None, None));
}
