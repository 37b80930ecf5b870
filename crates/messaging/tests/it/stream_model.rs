//! Model test of streams. The model keeps each stream's full content and every producer request.

use std::collections::BTreeMap;

use bytes::Bytes;
use consensus::Index;
use messaging::frame;
use messaging::ids::Epoch;
use messaging::partition::Producer;
use messaging::stream::{
    Lifetime, Position, Stream, StreamCommand, StreamConfig, StreamDone, StreamPath,
    StreamRejection, StreamReply, Streams,
};
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Create {
        path: u8,
        text: bool,
        lifetime: Lifetime,
        closed: bool,
        body: Vec<u8>,
    },
    Append {
        path: u8,
        text: bool,
        seq: Option<u8>,
        producer: Option<(u8, u64, u64)>,
        close: bool,
        body: Vec<u8>,
    },
    Delete {
        path: u8,
    },
    /// Advances time, and lets the leader expire idle streams.
    Pass {
        ms: u64,
    },
    /// Reports a read to the leader.
    Read {
        path: u8,
    },
    /// Restores the state machine from its snapshot.
    Restore,
}

fn body() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![Just(Vec::new()), proptest::collection::vec(any::<u8>(), 1..6)]
}

fn step() -> impl Strategy<Value = Step> {
    let lifetime = prop_oneof![
        3 => Just(Lifetime::Unbounded),
        1 => (1_u64..4).prop_map(Lifetime::Idle),
        1 => (0_u64..9_000).prop_map(Lifetime::Until),
    ];
    let producer = proptest::option::of((0_u8..2, 0_u64..3, 0_u64..4));
    prop_oneof![
        3 => (0_u8..3, any::<bool>(), lifetime, proptest::bool::weighted(0.2), body())
            .prop_map(|(path, text, lifetime, closed, body)| Step::Create { path, text, lifetime, closed, body }),
        9 => (0_u8..3, proptest::bool::weighted(0.8), proptest::option::of(0_u8..30), producer, proptest::bool::weighted(0.1), body())
            .prop_map(|(path, text, seq, producer, close, body)| Step::Append { path, text, seq, producer, close, body }),
        1 => (0_u8..3).prop_map(|path| Step::Delete { path }),
        2 => (0_u64..2_000).prop_map(|ms| Step::Pass { ms }),
        2 => (0_u8..3).prop_map(|path| Step::Read { path }),
        1 => Just(Step::Restore),
    ]
}

fn path(number: u8) -> StreamPath {
    format!("s/{number}").parse().unwrap()
}

fn content_type(text: bool) -> String {
    if text { "text/plain" } else { "application/octet-stream" }.to_owned()
}

/// A stream in the model.
#[derive(Clone, Debug)]
struct ModelStream {
    text: bool,
    lifetime: Lifetime,
    appends: Vec<Vec<u8>>,
    closed: Option<Option<(u8, u64, u64)>>,
    seq: Option<String>,
    /// Every accepted producer request.
    accepted: Vec<(u8, u64, u64)>,
    due: Option<u64>,
}

impl ModelStream {
    fn tail(&self) -> Position {
        let bytes = self.appends.iter().map(|body| body.len() as u64).sum();
        Position { appends: self.appends.len() as u64, bytes }
    }

    fn touch(&mut self, now: u64) {
        self.due = match self.lifetime {
            Lifetime::Unbounded => None,
            Lifetime::Idle(seconds) => Some(now + seconds * 1_000),
            Lifetime::Until(end) => Some(end),
        };
    }

    fn epoch_of(&self, producer: u8) -> Option<u64> {
        self.accepted.iter().filter(|(id, ..)| *id == producer).map(|(_, epoch, _)| *epoch).max()
    }

    /// Returns the number of accepted requests in this epoch, which is the next sequence number.
    fn count_of(&self, producer: u8, epoch: u64) -> u64 {
        self.accepted.iter().filter(|(id, at, _)| (*id, *at) == (producer, epoch)).count() as u64
    }
}

#[derive(Default)]
struct World {
    machine: Streams,
    log: BTreeMap<u64, Bytes>,
    model: BTreeMap<u8, ModelStream>,
    now: u64,
}

impl World {
    fn new() -> Self {
        let mut world = Self::default();
        world.machine.lead(Epoch(1));
        world.machine.overdue(0, 0);
        world
    }

    fn apply(&mut self, command: &StreamCommand, body: &[u8]) -> StreamReply {
        let payload = frame::encode_with(self.now, command, body);
        let index = self.log.last_key_value().map_or(7, |(index, _)| index + 1);
        self.log.insert(index, payload.clone());
        self.machine.apply(Index(index), &payload)
    }

    fn step(&mut self, step: Step) -> Result<(), TestCaseError> {
        let now = self.now;
        let ended =
            |model: &ModelStream| matches!(model.lifetime, Lifetime::Until(end) if end <= now);
        self.model.retain(|_, model| !ended(model));
        match step {
            Step::Create { path: at, text, lifetime, closed, body } => {
                let config = StreamConfig { content_type: content_type(text), lifetime };
                let command = StreamCommand::Create { path: path(at), config, closed };
                let expected = self.create(at, text, lifetime, closed, &body);
                let reply = self.apply(&command, &body);
                match expected {
                    Ok(expected) => prop_assert_eq!(reply, Ok(expected)),
                    Err(()) => {
                        let differs = matches!(reply, Err(StreamRejection::Differs { .. }));
                        prop_assert!(differs);
                    }
                }
            }
            Step::Append { path: at, text, seq, producer, close, body } => {
                if body.is_empty() && !close {
                    return Ok(());
                }
                let by =
                    producer.map(|(id, epoch, seq)| Producer { id: id.to_string(), epoch, seq });
                let command = StreamCommand::Append {
                    path: path(at),
                    content_type: (!body.is_empty()).then(|| content_type(text)),
                    seq: seq.map(|seq| seq.to_string()),
                    producer: by,
                    close,
                };
                let expected = self.append(at, text, seq, producer, close, &body);
                prop_assert_eq!(self.apply(&command, &body), expected);
            }
            Step::Delete { path: at } => {
                let expected = match self.model.remove(&at) {
                    Some(_) => Ok(StreamDone::Deleted),
                    None => Err(StreamRejection::NoStream),
                };
                prop_assert_eq!(
                    self.apply(&StreamCommand::Delete { path: path(at) }, &[]),
                    expected
                );
            }
            Step::Pass { ms } => {
                self.now += ms;
                let now = self.now;
                let (streams, next) = self.machine.overdue(now, 100);
                prop_assert!(next.is_none_or(|next| now < next));
                let overdue = streams.len() as u64;
                let expired = self.apply(&StreamCommand::Expire { streams }, &[]);
                prop_assert_eq!(expired, Ok(StreamDone::Expired(overdue)));
                self.model.retain(|_, model| model.due.is_none_or(|due| now < due));
            }
            Step::Read { path: at } => {
                self.machine.touch(&path(at), now);
                self.model.entry(at).and_modify(|model| model.touch(now));
            }
            Step::Restore => {
                let mut restored = Streams::default();
                restored.restore(&self.machine.snapshot()()).unwrap();
                self.machine = restored;
                self.machine.lead(Epoch(2));
                self.machine.overdue(now, 0);
                for model in self.model.values_mut() {
                    model.touch(now);
                }
            }
        }
        self.check()
    }

    fn create(
        &mut self,
        at: u8,
        text: bool,
        lifetime: Lifetime,
        closed: bool,
        body: &[u8],
    ) -> Result<StreamDone, ()> {
        if let Some(model) = self.model.get(&at) {
            let has = (model.text, model.lifetime, model.closed.is_some());
            let exists =
                StreamDone::Exists { content_type: content_type(text), tail: model.tail() };
            return if has == (text, lifetime, closed) { Ok(exists) } else { Err(()) };
        }
        let appends = if body.is_empty() { Vec::new() } else { vec![body.to_vec()] };
        let closed = closed.then_some(None);
        let seq = None;
        let accepted = Vec::new();
        let due = None;
        let mut model = ModelStream { text, lifetime, appends, closed, seq, accepted, due };
        model.touch(self.now);
        let tail = model.tail();
        self.model.insert(at, model);
        Ok(StreamDone::Created { tail })
    }

    fn append(
        &mut self,
        at: u8,
        text: bool,
        seq: Option<u8>,
        producer: Option<(u8, u64, u64)>,
        close: bool,
        body: &[u8],
    ) -> StreamReply {
        let now = self.now;
        let model = self.model.get_mut(&at).ok_or(StreamRejection::NoStream)?;
        let tail = model.tail();
        let newest = producer.and_then(|(id, ..)| model.epoch_of(id));
        let stale = producer.and_then(|(_, epoch, _)| newest.filter(|newest| epoch < *newest));
        if let Some(by) = &model.closed {
            let is_repeat = close && producer.is_some() && *by == producer;
            let is_idle = close && producer.is_none() && body.is_empty();
            let done = match (is_repeat, is_idle, stale) {
                (true, ..) => StreamDone::Repeated { tail, closed: true, seq: producer.unwrap().2 },
                (_, true, _) => StreamDone::Appended { tail, closed: true },
                (.., Some(known)) => return Err(StreamRejection::Stale { known }),
                _ => return Err(StreamRejection::Closed { tail }),
            };
            model.touch(now);
            return Ok(done);
        }
        if !body.is_empty() && model.text != text {
            return Err(StreamRejection::ContentType { stream: content_type(model.text) });
        }
        if let Some(known) = stale {
            return Err(StreamRejection::Stale { known });
        }
        if let Some((id, epoch, received)) = producer {
            let expected = model.count_of(id, epoch);
            if received < expected {
                model.touch(now);
                return Ok(StreamDone::Repeated { tail, closed: false, seq: expected - 1 });
            }
            if expected < received {
                let is_newer = newest.is_some_and(|newest| newest < epoch);
                let gap = StreamRejection::Gap { expected, received };
                return Err(if is_newer { StreamRejection::Epoch } else { gap });
            }
        }
        let seq = seq.map(|seq| seq.to_string());
        if let (Some(last), Some(seq)) = (&model.seq, &seq)
            && seq <= last
        {
            return Err(StreamRejection::Seq { last: last.clone() });
        }
        if !body.is_empty() {
            model.appends.push(body.to_vec());
        }
        model.accepted.extend(producer);
        model.seq = seq.or(model.seq.take());
        if close {
            model.closed = Some(producer);
        }
        model.touch(now);
        Ok(StreamDone::Appended { tail: model.tail(), closed: model.closed.is_some() })
    }

    /// Reads every stream from every position, using only retained entries.
    fn check(&self) -> Result<(), TestCaseError> {
        let retained = self.machine.retained();
        let mut live = 0;
        let mut seen = 0;
        for at in 0..3 {
            let stream = self.machine.get(&path(at), self.now);
            let model = self
                .model
                .get(&at)
                .filter(|model| !matches!(model.lifetime, Lifetime::Until(end) if end <= self.now));
            prop_assert_eq!(stream.is_some(), model.is_some());
            let (Some(stream), Some(model)) = (stream, model) else { continue };
            prop_assert_eq!(stream.tail, model.tail());
            prop_assert_eq!(stream.is_closed(), model.closed.is_some());
            live += model.appends.len();
            seen += 1;
            for skipped in 0..=model.appends.len() {
                let bytes = model.appends[..skipped].iter().map(|body| body.len() as u64).sum();
                let from = Position { appends: skipped as u64, bytes };
                let read = self.read(stream, from, &retained);
                prop_assert_eq!(read, model.appends[skipped..].concat());
            }
        }
        let retained_count: u64 =
            retained.iter().map(|range| range.end().0 - range.start().0 + 1).sum();
        prop_assert!(live as u64 <= retained_count, "every readable entry is retained");
        if self.machine.len() == seen {
            prop_assert_eq!(live as u64, retained_count, "no other entry is retained");
        }
        Ok(())
    }

    fn read(
        &self,
        stream: &Stream,
        from: Position,
        retained: &[std::ops::RangeInclusive<Index>],
    ) -> Vec<u8> {
        let mut read = Vec::new();
        for piece in stream.from(from, u64::MAX) {
            let mut at = piece.start;
            for index in piece.indexes() {
                assert!(retained.iter().any(|range| range.contains(&Index(index))));
                let payload = &self.log[&index];
                let decoded = frame::decode::<StreamCommand>(payload).unwrap();
                let body = &payload[decoded.records..];
                if from.appends <= at.appends {
                    read.extend_from_slice(body);
                }
                at = Position { appends: at.appends + 1, bytes: at.bytes + body.len() as u64 };
            }
        }
        read
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn streams_match_model(steps in proptest::collection::vec(step(), 1..80)) {
        let mut world = World::new();
        for step in steps {
            world.step(step)?;
        }
    }
}

/// Consecutive appends to one stream share an index entry, and a long read stops at its byte limit.
#[test]
fn consecutive_appends_share_index_entries() {
    let mut world = World::new();
    let config = StreamConfig { content_type: content_type(true), lifetime: Lifetime::Unbounded };
    let create = StreamCommand::Create { path: path(0), config, closed: false };
    world.apply(&create, b"x").unwrap();
    let append = StreamCommand::Append {
        path: path(0),
        content_type: Some(content_type(true)),
        seq: None,
        producer: None,
        close: false,
    };
    for _ in 0..999 {
        world.apply(&append, b"y").unwrap();
    }
    let stream = world.machine.get(&path(0), 0).unwrap();
    assert_eq!(stream.tail, Position { appends: 1_000, bytes: 1_000 });
    assert_eq!(stream.from(Position::default(), u64::MAX).len(), 16);
    assert_eq!(stream.from(Position::default(), 100).len(), 2);
    let middle = Position { appends: 130, bytes: 130 };
    assert_eq!(stream.from(middle, 1)[0].start.appends, 128);
    assert_eq!(stream.from(stream.tail, u64::MAX), []);
}

/// Other commands may be applied between the leader's expiry check and its `Expire` entry.
#[test]
fn stream_used_after_expiry_check_does_not_expire() {
    let mut world = World::new();
    let lifetime = Lifetime::Idle(1);
    let config = StreamConfig { content_type: content_type(true), lifetime };
    let create = |at: u8| {
        let config = config.clone();
        StreamCommand::Create { path: path(at), config, closed: false }
    };
    for at in 0..3 {
        world.apply(&create(at), b"").unwrap();
    }
    world.now = 1_000;
    let (streams, _) = world.machine.overdue(world.now, 9);
    assert_eq!(streams.len(), 3);
    let append = StreamCommand::Append {
        path: path(0),
        content_type: Some(content_type(true)),
        seq: None,
        producer: None,
        close: false,
    };
    world.apply(&append, b"x").unwrap();
    world.apply(&StreamCommand::Delete { path: path(1) }, b"").unwrap();
    world.apply(&create(1), b"another").unwrap();
    let expired = world.apply(&StreamCommand::Expire { streams }, b"");
    assert_eq!(expired, Ok(StreamDone::Expired(1)));
    let exists = |at: u8| world.machine.get(&path(at), world.now).is_some();
    assert_eq!([0, 1, 2].map(exists), [true, true, false]);
}
