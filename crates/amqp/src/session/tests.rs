use bytes::{Bytes, BytesMut};

use super::*;
use crate::frame::ContentHeader;
use crate::method::*;
use crate::{FieldTable, Properties, Value};

const MAX_BODY_BYTES: u64 = 1 << 20;

struct Fixture {
    session: Session,
    out: Vec<u8>,
}

type Received = Result<Option<Event>, Exception>;

impl Fixture {
    fn new() -> Self {
        Self { session: Session::new(Tuning::new(100, 60), MAX_BODY_BYTES), out: Vec::new() }
    }

    fn logged_in() -> Self {
        let mut fixture = Self::new();
        fixture.session.accept_login(&mut fixture.out);
        fixture
    }

    fn with_channels(count: u16) -> Self {
        let mut fixture = Self::logged_in();
        fixture.method(0, ConnectionTuneOk::default()).unwrap();
        fixture.session.accept_virtual_host(&mut fixture.out);
        for channel in 1..=count {
            fixture.method(channel, ChannelOpen {}).unwrap();
        }
        fixture.out.clear();
        fixture
    }

    fn send(&mut self, channel: u16, payload: Payload) -> Received {
        self.session.receive(Frame { channel, payload }, &mut self.out)
    }

    fn method(&mut self, channel: u16, method: impl Into<Method>) -> Received {
        self.send(channel, Payload::Method(method.into()))
    }

    fn start_message(&mut self, channel: u16, body_bytes: u64) -> Received {
        self.method(channel, BasicPublish::default()).unwrap();
        let header = ContentHeader { body_bytes, properties: Properties::default() };
        self.send(channel, Payload::Header(header))
    }

    fn body(&mut self, channel: u16, chunk: impl Into<Bytes>) -> Received {
        self.send(channel, Payload::Body(chunk.into()))
    }

    fn sent_methods(&mut self) -> Vec<&'static str> {
        let mut sent = BytesMut::from(&std::mem::take(&mut self.out)[..]);
        let frames = std::iter::from_fn(|| Frame::take(&mut sent, FRAME_MAX).unwrap());
        let name = |frame: Frame| match frame.payload {
            Payload::Method(method) => method.name(),
            other => panic!("{other:?}"),
        };
        frames.map(name).collect()
    }
}

fn code(received: Received) -> u16 {
    received.unwrap_err().code.number()
}

fn published_body(received: Received) -> Bytes {
    match received {
        Ok(Some(Event::Command { command: Command::Publish(publish), .. })) => publish.body,
        other => panic!("{other:?}"),
    }
}

fn log_in(mechanism: &str, response: &[u8]) -> Received {
    let response = Bytes::copy_from_slice(response);
    let start_ok =
        ConnectionStartOk { mechanism: mechanism.into(), response, ..ConnectionStartOk::default() };
    Fixture::new().method(0, start_ok)
}

#[test]
fn both_mechanisms_yield_credentials() {
    let fields = [("LOGIN", Value::String("ann".into())), ("PASSWORD", Value::String("pw".into()))];
    let table: FieldTable = fields.into_iter().collect();
    for received in [log_in("PLAIN", b"\0ann\0pw"), log_in("AMQPLAIN", table.as_bytes())] {
        let Ok(Some(Event::Login(login))) = received else { panic!("{received:?}") };
        assert_eq!((login.user.as_str(), login.password.as_str()), ("ann", "pw"));
        assert!(!format!("{login:?}").contains("pw"));
    }
    assert_eq!(code(log_in("PLAIN", b"ann")), 403);
    assert_eq!(code(log_in("AMQPLAIN", b"\xff")), 403);
    assert_eq!(code(log_in("EXTERNAL", b"")), 540);
}

#[test]
fn handshake_steps_cannot_be_skipped() {
    assert_eq!(code(Fixture::new().method(0, ConnectionTuneOk::default())), 503);
    assert_eq!(code(Fixture::new().method(0, ConnectionOpen::default())), 503);
    assert_eq!(code(Fixture::logged_in().method(0, ConnectionOpen::default())), 503);
    assert_eq!(code(Fixture::logged_in().method(1, ChannelOpen {})), 504);
    assert_eq!(code(Fixture::with_channels(0).method(0, ConnectionStartOk::default())), 503);
}

#[test]
fn tuning_stays_within_offer() {
    let choose = |channel_max, frame_max| {
        let mut fixture = Fixture::logged_in();
        let choice = ConnectionTuneOk { channel_max, frame_max, heartbeat: 5 };
        fixture.method(0, choice).map(|_| fixture.session.tuning()).ok()
    };
    assert_eq!(choose(0, 0), Some(Tuning::new(100, 5)));
    assert_eq!(choose(7, 4096), Some(Tuning { frame_max: 4096, ..Tuning::new(7, 5) }));
    assert_eq!([choose(101, 0), choose(0, 4095), choose(0, FRAME_MAX + 1)], [None; 3]);
}

#[test]
fn channel_must_be_opened_once_and_within_limit() {
    assert_eq!(code(Fixture::with_channels(1).method(1, ChannelOpen {})), 504);
    assert_eq!(code(Fixture::with_channels(1).method(2, BasicQos::default())), 504);
    assert_eq!(code(Fixture::with_channels(1).method(101, ChannelOpen {})), 530);
}

#[test]
fn interleaved_messages_are_assembled_per_channel() {
    let mut fixture = Fixture::with_channels(2);
    assert_eq!(fixture.start_message(1, 4), Ok(None));
    assert_eq!(fixture.body(1, "ab"), Ok(None));
    assert_eq!(published_body(fixture.start_message(2, 0)), "");
    assert_eq!(fixture.start_message(2, 1), Ok(None));
    assert_eq!(published_body(fixture.body(2, "x")), "x");
    assert_eq!(fixture.session.incomplete_bytes(), 2);
    assert_eq!(published_body(fixture.body(1, "cd")), "abcd");
    assert_eq!(fixture.session.incomplete_bytes(), 0);
}

#[test]
fn content_out_of_sequence_closes_connection() {
    let within_body = || {
        let mut fixture = Fixture::with_channels(1);
        fixture.start_message(1, 2).unwrap();
        fixture
    };
    assert_eq!(code(Fixture::with_channels(1).body(1, "x")), 505);
    assert_eq!(code(Fixture::with_channels(1).body(0, "x")), 505);
    assert_eq!(code(within_body().method(1, BasicQos::default())), 505);
    assert_eq!(code(within_body().body(1, "xyz")), 501);
}

#[test]
fn incomplete_messages_of_all_channels_are_bounded() {
    let mut fixture = Fixture::with_channels(100);
    let chunk = Bytes::from(vec![0; (1 << 20) - 1]);
    for channel in 1..=64 {
        fixture.start_message(channel, MAX_BODY_BYTES).unwrap();
        fixture.body(channel, chunk.clone()).unwrap();
    }
    fixture.start_message(65, MAX_BODY_BYTES).unwrap();
    assert_eq!(code(fixture.body(65, chunk)), 506);
}

#[test]
fn oversized_message_closes_channel_and_its_frames_are_discarded() {
    let mut fixture = Fixture::with_channels(1);
    let received = fixture.start_message(1, u64::MAX);
    let Ok(Some(Event::Command { command: Command::Close(Some(error)), .. })) = received else {
        panic!("{received:?}");
    };
    assert_eq!((error.code.number(), error.method), (406, BasicPublish::ID));
    assert_eq!(fixture.body(1, "x"), Ok(None));
    fixture.session.finish_channel(1, Some(&error), &mut fixture.out);
    assert_eq!(fixture.method(1, BasicQos::default()), Ok(None));
    assert_eq!(fixture.method(1, ChannelCloseOk {}), Ok(None));
    assert_eq!(fixture.method(1, ChannelOpen {}), Ok(Some(Event::ChannelOpened(1))));
    assert_eq!(fixture.sent_methods(), ["channel.close", "channel.open-ok"]);
}

#[test]
fn crossing_closes_are_both_confirmed() {
    let error = Exception::new(ReplyCode::NotFound, "no queue");
    for client_is_first in [true, false] {
        let mut fixture = Fixture::with_channels(1);
        if client_is_first {
            fixture.method(1, ChannelClose::default()).unwrap();
        }
        fixture.session.finish_channel(1, Some(&error), &mut fixture.out);
        if !client_is_first {
            fixture.method(1, ChannelClose::default()).unwrap();
        }
        assert_eq!(fixture.sent_methods(), ["channel.close", "channel.close-ok"]);
        assert_eq!(fixture.method(1, ChannelCloseOk {}), Ok(None));
        assert_eq!(fixture.method(1, ChannelOpen {}), Ok(Some(Event::ChannelOpened(1))));
    }
}
