//! The ends of connections, and the events that move segments between them.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::task::Waker;
use std::time::Duration;

use bytes::{Buf as _, Bytes};

use super::{MachineId, State};
use crate::clock;

/// Bytes that a sender can write before its peer reads: both kernels' buffers.
const WINDOW_BYTES: usize = 2 << 20;
/// The largest segment. The connections of a slow link take turns with one segment each.
const SEGMENT_BYTES: usize = 16 << 10;
/// Segments that a sender transmits while it gets no acknowledgement: Linux's initial window.
const MAX_UNACKNOWLEDGED: u32 = 10;
/// Linux's shortest retransmission timeout.
const MIN_BACKOFF: Duration = Duration::from_millis(200);
/// Linux's longest one. The model then resets the connection.
const MAX_BACKOFF: Duration = Duration::from_secs(120);

/// The index of an end.
pub(super) type EndId = usize;

/// The ends of a connection are adjacent.
pub(super) const fn peer(end: EndId) -> EndId {
    end ^ 1
}

pub(super) enum Segment {
    Data(Bytes),
    Fin,
}

pub(super) enum Event {
    /// The end transmits its next segment.
    Transmit(EndId),
    /// A segment reaches the end.
    Arrive(EndId, Segment),
    /// The end learns that its peer has no such connection.
    Reset(EndId),
}

/// One end of a connection.
pub(super) struct End {
    pub(super) machine: MachineId,
    pub(super) address: SocketAddr,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
    unsent: VecDeque<Segment>,
    /// Bytes that this end has written and its peer has not read.
    outstanding: usize,
    unacknowledged: u32,
    /// True while a [`Event::Transmit`] is scheduled.
    is_transmitting: bool,
    backoff: Duration,
    last_arrival: Duration,
    received: VecDeque<Bytes>,
    has_received_fin: bool,
    has_sent_fin: bool,
    is_closed: bool,
    is_reset: bool,
}

impl End {
    pub(super) const fn new(machine: MachineId, address: SocketAddr) -> Self {
        Self {
            machine,
            address,
            reader: None,
            writer: None,
            unsent: VecDeque::new(),
            outstanding: 0,
            unacknowledged: 0,
            is_transmitting: false,
            backoff: MIN_BACKOFF,
            last_arrival: Duration::ZERO,
            received: VecDeque::new(),
            has_received_fin: false,
            has_sent_fin: false,
            is_closed: false,
            is_reset: false,
        }
    }

    pub(super) fn is_readable(&self) -> bool {
        !self.received.is_empty() || self.has_received_fin || self.is_reset
    }

    pub(super) const fn is_writable(&self) -> bool {
        self.outstanding < WINDOW_BYTES || self.has_sent_fin || self.is_reset
    }

    /// Small writes that wait share a segment. Otherwise each would take a turn on a slow link.
    fn enqueue(&mut self, bytes: &[u8]) {
        if let Some(Segment::Data(last)) = self.unsent.back_mut()
            && last.len() + bytes.len() <= SEGMENT_BYTES
        {
            *last = [last.as_ref(), bytes].concat().into();
            return;
        }
        let segments = bytes.chunks(SEGMENT_BYTES).map(Bytes::copy_from_slice);
        self.unsent.extend(segments.map(Segment::Data));
    }

    pub(super) fn reset(&mut self) {
        self.is_reset = true;
        self.unsent.clear();
        wake(&mut self.reader);
        wake(&mut self.writer);
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl State {
    pub(super) fn read(&mut self, id: EndId, buffer: &mut [u8]) -> io::Result<usize> {
        let end = &mut self.ends[id];
        if end.received.is_empty() && !end.has_received_fin {
            let kind = if end.is_reset {
                io::ErrorKind::ConnectionReset
            } else {
                io::ErrorKind::WouldBlock
            };
            return Err(kind.into());
        }
        let mut len = 0;
        while len < buffer.len()
            && let Some(bytes) = end.received.front_mut()
        {
            let part = bytes.len().min(buffer.len() - len);
            bytes.copy_to_slice(&mut buffer[len..len + part]);
            len += part;
            if bytes.is_empty() {
                end.received.pop_front();
            }
        }
        let sender = &mut self.ends[peer(id)];
        sender.outstanding -= len;
        wake(&mut sender.writer);
        Ok(len)
    }

    pub(super) fn write(&mut self, id: EndId, bytes: &[u8]) -> io::Result<usize> {
        let end = &mut self.ends[id];
        if end.has_sent_fin || end.is_reset {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if !end.is_writable() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let bytes = &bytes[..bytes.len().min(WINDOW_BYTES - end.outstanding)];
        end.outstanding += bytes.len();
        end.enqueue(bytes);
        self.digest.update(&clock::elapsed().as_millis().to_le_bytes());
        self.digest.update(&id.to_le_bytes());
        self.digest.update(bytes);
        self.start_transmitting(id);
        Ok(bytes.len())
    }

    pub(super) fn shut_down(&mut self, id: EndId) {
        let end = &mut self.ends[id];
        if !end.has_sent_fin && !end.is_reset {
            end.has_sent_fin = true;
            end.unsent.push_back(Segment::Fin);
            self.start_transmitting(id);
        }
    }

    pub(super) fn close(&mut self, id: EndId) {
        self.shut_down(id);
        let end = &mut self.ends[id];
        end.is_closed = true;
        end.reader = None;
        end.writer = None;
        if !std::mem::take(&mut end.received).is_empty() {
            self.send_reset(id, clock::elapsed());
        }
    }

    /// Runs the events up to `now`, and returns the time until the next one.
    pub(super) fn run_due_events(&mut self, now: Duration) -> Option<Duration> {
        loop {
            let next = self.events.first_entry()?;
            let (time, _) = *next.key();
            if time > now {
                return Some(time - now);
            }
            match next.remove() {
                Event::Transmit(end) => self.transmit(end, time),
                Event::Arrive(end, segment) => self.arrive(end, segment, time),
                Event::Reset(end) => self.receive_reset(end, time),
            }
        }
    }

    fn schedule(&mut self, time: Duration, event: Event) {
        if self.events.first_key_value().is_none_or(|((earliest, _), _)| time < *earliest) {
            self.rescheduled.notify_one();
        }
        let number = self.next_number();
        self.events.insert((time, number), event);
    }

    fn start_transmitting(&mut self, id: EndId) {
        if !self.ends[id].is_transmitting {
            self.transmit(id, clock::elapsed());
        }
    }

    fn transmit(&mut self, id: EndId, now: Duration) {
        let from = self.ends[id].machine;
        let to = self.ends[peer(id)].machine;
        // A cut in the other direction drops the acknowledgements.
        let is_acknowledged = self.is_reachable(to, from);
        let is_reachable = self.is_reachable(from, to);
        self.ends[id].is_transmitting = false;
        while !self.ends[id].unsent.is_empty() {
            let end = &mut self.ends[id];
            end.unacknowledged = if is_acknowledged { 0 } else { end.unacknowledged + 1 };
            if !is_reachable || end.unacknowledged > MAX_UNACKNOWLEDGED {
                return self.back_off(id, now);
            }
            end.backoff = MIN_BACKOFF;
            let segment = end.unsent.pop_front().expect("the loop has checked it");
            let len = match &segment {
                Segment::Data(bytes) => bytes.len(),
                Segment::Fin => 0,
            };
            let departure = self.link(from, to).transmit(now, len);
            let arrival = (departure + self.delay(from, to)).max(self.ends[id].last_arrival);
            self.ends[id].last_arrival = arrival;
            self.schedule(arrival, Event::Arrive(peer(id), segment));
            if departure > now {
                self.ends[id].is_transmitting = true;
                return self.schedule(departure, Event::Transmit(id));
            }
        }
    }

    fn back_off(&mut self, id: EndId, now: Duration) {
        let end = &mut self.ends[id];
        let backoff = end.backoff;
        if backoff > MAX_BACKOFF {
            return end.reset();
        }
        end.backoff *= 2;
        end.is_transmitting = true;
        self.schedule(now + backoff, Event::Transmit(id));
    }

    fn arrive(&mut self, id: EndId, segment: Segment, now: Duration) {
        let end = &mut self.ends[id];
        match segment {
            _ if end.is_reset => self.send_reset(id, now),
            Segment::Data(_) if end.is_closed => self.send_reset(id, now),
            Segment::Data(bytes) => {
                end.received.push_back(bytes);
                wake(&mut end.reader);
            }
            Segment::Fin => {
                end.has_received_fin = true;
                wake(&mut end.reader);
            }
        }
    }

    /// The reset follows the segments that `id` has transmitted already.
    fn send_reset(&mut self, id: EndId, now: Duration) {
        let delay = self.delay(self.ends[id].machine, self.ends[peer(id)].machine);
        self.schedule((now + delay).max(self.ends[id].last_arrival), Event::Reset(peer(id)));
    }

    /// A reset that is dropped is repeated, because the segment that caused it is retransmitted.
    fn receive_reset(&mut self, id: EndId, now: Duration) {
        if self.ends[id].is_reset {
            return;
        }
        if self.is_reachable(self.ends[peer(id)].machine, self.ends[id].machine) {
            self.ends[id].reset();
        } else if !self.ends[id].is_closed {
            self.schedule(now + MIN_BACKOFF, Event::Reset(id));
        }
    }
}
