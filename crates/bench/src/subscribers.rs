//! Fan-out measurement: many subscribers of one event stream, each checked for gaps, duplicates and
//! reordering. Every value starts with its send time, which gives the delivery latency.

use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http::Request;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::events::{Scanner, StreamFormat};
use crate::load::{self, Endpoint, ReadBuffer, Stats, Stream};
use crate::poll::poll;

const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Subscribers {
    pub(crate) count: usize,
    /// The subscribers are spread over these servers.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) request: Request<Bytes>,
    pub(crate) format: StreamFormat,
    /// The zero point of the send times in values.
    pub(crate) epoch: Instant,
    /// Time allowed for outstanding events after the last write is acknowledged.
    pub(crate) drain_timeout: Duration,
}

/// The events received, summed over all subscribers.
pub(crate) struct Deliveries {
    pub(crate) delivered: u64,
    pub(crate) missing: u64,
    pub(crate) disordered: u64,
    pub(crate) stats: Stats,
}

/// State that the subscriber tasks share.
struct Shared {
    progress: RefCell<Vec<Progress>>,
    stats: RefCell<Stats>,
    buffer: ReadBuffer,
    open_count: watch::Sender<usize>,
}

/// The events that one subscriber has received.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The lowest revision or offset that is still in order.
    next: u64,
    received: u64,
    disordered: u64,
}

impl Progress {
    fn record(&mut self, format: StreamFormat, position: u64) {
        let in_order = position >= self.next;
        self.next = self.next.max(position + 1);
        self.disordered += u64::from(!in_order);
        // A watcher counts every event; a topic reader counts only those that are in order.
        self.received += u64::from(in_order || format != StreamFormat::Topic);
    }
}

fn missing(progress: &[Progress], expected: u64) -> u64 {
    progress.iter().map(|progress| expected.saturating_sub(progress.received)).sum()
}

impl Subscribers {
    /// Opens all streams on a dedicated thread, awaits `writes`, then waits for the events.
    /// `writes` returns the number of events to expect, and a value that is passed through.
    pub(crate) async fn run<T>(
        self,
        writes: impl Future<Output = anyhow::Result<(u64, T)>>,
    ) -> anyhow::Result<(Deliveries, T)> {
        let count = self.count;
        let streams = if self.format == StreamFormat::Topic { "SSE streams" } else { "watches" };
        let (open_sender, mut open_count) = watch::channel(0);
        let (expected_sender, expected) = oneshot::channel();
        let reading = load::on_thread("subscribers", async move || {
            self.read_all(open_sender, expected).await
        });
        let writing = async move {
            let all_open = timeout(OPEN_TIMEOUT, open_count.wait_for(|open| *open == count));
            all_open.await.with_context(|| format!("timed out opening the {streams}"))??;
            let (events, output) = writes.await?;
            // If the subscriber thread has panicked, `reading` reports it.
            let _ = expected_sender.send(events);
            anyhow::Ok(output)
        };
        let (deliveries, output) = tokio::join!(reading, writing);
        let output = output?;
        Ok((deliveries?, output))
    }

    async fn read_all(
        self,
        open_count: watch::Sender<usize>,
        expected: oneshot::Receiver<u64>,
    ) -> anyhow::Result<Deliveries> {
        let role = if self.format == StreamFormat::Topic { "reader" } else { "watcher" };
        let progress = RefCell::new(vec![Progress::default(); self.count]);
        let stats = RefCell::new(Stats::new());
        let shared = Rc::new(Shared { progress, stats, buffer: ReadBuffer::default(), open_count });
        let config = Rc::new(self);
        let mut tasks = JoinSet::new();
        for index in 0..config.count {
            let config = config.clone();
            let shared = shared.clone();
            tasks.spawn_local(async move {
                let Err(error) = config.read(index, &shared).await;
                shared.stats.borrow_mut().fail(1, || format!("{role} {index}: {error:#}"));
            });
        }
        let expected = expected.await.context("the writers failed")?;
        // A timeout is not an error: the result reports the missing events.
        let complete =
            async || Ok((missing(&shared.progress.borrow(), expected) == 0).then_some(()));
        poll(POLL_INTERVAL, config.drain_timeout, complete).await?;
        let progress = shared.progress.take();
        Ok(Deliveries {
            delivered: progress.iter().map(|progress| progress.received).sum(),
            missing: missing(&progress, expected),
            disordered: progress.iter().map(|progress| progress.disordered).sum(),
            stats: shared.stats.replace(Stats::new()),
        })
    }

    async fn read(&self, index: usize, shared: &Shared) -> anyhow::Result<Infallible> {
        let endpoint = &self.endpoints[index % self.endpoints.len()];
        let mut stream = Stream::open(endpoint, &self.request).await?;
        let mut scanner = Scanner::new(self.format);
        let mut preamble = Vec::new();
        while !scanner.confirms_watch(&preamble) {
            stream.read(&shared.buffer, |data| preamble.extend_from_slice(data)).await?;
        }
        shared.open_count.send_modify(|open| *open += 1);
        loop {
            let on_data = |data: &[u8]| {
                let progress = &mut shared.progress.borrow_mut()[index];
                let mut stats = shared.stats.borrow_mut();
                let now = self.epoch.elapsed();
                scanner.feed(data, |event| {
                    stats.record_latency(now.saturating_sub(Duration::from_micros(event.sent_us)));
                    progress.record(self.format, event.revision);
                });
            };
            stream.read(&shared.buffer, on_data).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_or_late_topic_message_is_disordered_and_fills_no_gap() {
        let mut reader = Progress::default();
        [0, 1, 1, 3, 2].into_iter().for_each(|offset| reader.record(StreamFormat::Topic, offset));
        assert_eq!((reader.received, reader.disordered), (3, 2));
        assert_eq!(missing(&[reader], 4), 1);
    }
}
