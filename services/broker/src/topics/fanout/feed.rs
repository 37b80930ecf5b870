//! The next messages of a partition as soon as they are there, each read once.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::route::{At, By, Kind, Op};
use crate::storage::log::{self, Place, Places, Published};
use crate::storage::state_machine::PartitionMachine;

/// Bytes that are read at a time, about.
const READ_BYTES: usize = 1 << 20;
/// Messages of a compacted partition that are read at a time.
const READ_MESSAGES: usize = 1_000;
/// Before a look at what should be there but cannot be read.
const PAUSE: Duration = Duration::from_millis(50);

/// Waits for the messages from a place on, at any member and as far as it has applied.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Feed {
    pub(crate) from: Place,
    pub(crate) wait_ms: u64,
}

/// See [`Feed`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Fed {
    pub(crate) messages: Vec<Published>,
    pub(crate) next: Place,
}

impl Op for Feed {
    const KIND: Kind = Kind::Feed;
    const BY: By = By::AnyMember;
    const MAY_REPEAT: bool = true;
    type On = PartitionHandle;
    type Answer = Fed;

    async fn run(self, at: At<PartitionHandle>) -> Result<Fed, MessageError> {
        let Self { from, wait_ms } = self;
        let (wait, draining) = (Duration::from_millis(wait_ms), &at.node().draining);
        let fed = chassis::long_poll::wait(next(&at, from), wait, None, draining).await;
        if fed.is_none() && draining.is_cancelled() {
            // Nobody has to ask without a pause.
            tokio::time::sleep(PAUSE).await;
        }
        fed.unwrap_or(Ok(Fed { messages: Vec::new(), next: from }))
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

async fn next(at: &At<PartitionHandle>, from: Place) -> Result<Fed, MessageError> {
    let (group, port) = (&at.group, &at.handle.port);
    loop {
        let seen = port.moment(group);
        let look =
            move |machine: &mut PartitionMachine| Places::page(machine, from.offset, READ_MESSAGES);
        match group.local(look).await? {
            places if places.is_empty() => port.after(group, seen).await,
            Places::Spans(spans) => {
                let (messages, next) = log::read_on(group, &spans[0], from, READ_BYTES).await?;
                if from.offset < next.offset {
                    return Ok(Fed { messages, next });
                }
                tokio::time::sleep(PAUSE).await;
            }
            Places::Single(single) => {
                let (last, _) = single[single.len() - 1];
                let next = Place { offset: last + 1, ..from };
                return Ok(Fed { messages: log::kept(group, &single).await?, next });
            }
        }
    }
}
