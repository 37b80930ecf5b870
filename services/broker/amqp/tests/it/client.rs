//! A client that sends and receives single frames.

use std::collections::VecDeque;
use std::net::SocketAddr;

use amqp::frame::{PROTOCOL_HEADER, put_content};
use amqp::method::*;
use amqp::session::FRAME_MAX;
use amqp::{FieldTable, Frame, Payload, Properties};
use bytes::{Bytes, BytesMut};
use runtime::net::TcpStream;
use testkit::TIMEOUT;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

pub(crate) struct Handshake<'a> {
    pub(crate) token: &'a str,
    pub(crate) virtual_host: &'a str,
    pub(crate) heartbeat: u16,
    pub(crate) frame_max: u32,
    pub(crate) accepts_blocked: bool,
}

impl Default for Handshake<'_> {
    fn default() -> Self {
        Self {
            token: "guest",
            virtual_host: "/",
            heartbeat: 0,
            frame_max: FRAME_MAX,
            accepts_blocked: false,
        }
    }
}

/// A `channel.close` or `connection.close` of the broker.
#[derive(Debug)]
pub(crate) struct Closed {
    pub(crate) code: u16,
    pub(crate) text: String,
    pub(crate) method: amqp::MethodId,
    pub(crate) is_connection: bool,
}

#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) tag: u64,
    pub(crate) redelivered: bool,
    pub(crate) properties: Properties,
    pub(crate) body: Bytes,
}

pub(crate) struct Client {
    stream: TcpStream,
    input: BytesMut,
    frame_max: u32,
    /// The channel of the methods that the client sends.
    pub(crate) channel: u16,
    /// The deliveries that have arrived while the client was waiting for a reply.
    deliveries: VecDeque<Message>,
}

pub(crate) fn durable(queue: &str) -> QueueDeclare {
    QueueDeclare { queue: queue.into(), durable: true, ..QueueDeclare::default() }
}

pub(crate) fn exclusive(queue: &str) -> QueueDeclare {
    QueueDeclare { queue: queue.into(), exclusive: true, ..QueueDeclare::default() }
}

pub(crate) fn passive(queue: &str) -> QueueDeclare {
    QueueDeclare { queue: queue.into(), passive: true, ..QueueDeclare::default() }
}

pub(crate) fn exchange(name: &str, kind: &str) -> ExchangeDeclare {
    ExchangeDeclare { exchange: name.into(), kind: kind.into(), ..ExchangeDeclare::default() }
}

pub(crate) fn binding(exchange: &str, routing_key: &str, queue: &str) -> QueueBind {
    QueueBind {
        queue: queue.into(),
        exchange: exchange.into(),
        routing_key: routing_key.into(),
        ..QueueBind::default()
    }
}

pub(crate) fn consumer(queue: &str) -> BasicConsume {
    BasicConsume { queue: queue.into(), consumer_tag: queue.into(), ..BasicConsume::default() }
}

pub(crate) fn prefetch(prefetch_count: u16) -> BasicQos {
    BasicQos { prefetch_count, ..BasicQos::default() }
}

pub(crate) fn route(exchange: &str, routing_key: &str) -> BasicPublish {
    BasicPublish {
        exchange: exchange.into(),
        routing_key: routing_key.into(),
        ..BasicPublish::default()
    }
}

pub(crate) fn with_headers(headers: FieldTable) -> Properties {
    let mut properties = Properties::default();
    properties.headers = Some(headers);
    properties
}

impl Client {
    pub(crate) async fn open_socket(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let deliveries = VecDeque::new();
        Self { stream, input: BytesMut::new(), frame_max: FRAME_MAX, channel: 0, deliveries }
    }

    /// Performs the handshake, and opens channel 1.
    pub(crate) async fn connect(
        address: SocketAddr,
        handshake: Handshake<'_>,
    ) -> Result<Self, Closed> {
        let Handshake { token, virtual_host, heartbeat, frame_max, accepts_blocked } = handshake;
        let mut client = Self::open_socket(address).await;
        client.write(&PROTOCOL_HEADER).await;
        client.reply().await?;
        let capabilities = FieldTable::new()
            .with("consumer_cancel_notify", true)
            .with("connection.blocked", accepts_blocked);
        let start_ok = ConnectionStartOk {
            client_properties: FieldTable::new()
                .with("connection_name", "tests")
                .with("capabilities", capabilities),
            mechanism: "PLAIN".into(),
            response: format!("\0guest\0{token}").into(),
            locale: "en_US".into(),
        };
        client.try_call(start_ok).await?;
        client.send(ConnectionTuneOk { channel_max: 0, frame_max, heartbeat }).await;
        client.try_call(ConnectionOpen { virtual_host: virtual_host.into() }).await?;
        client.frame_max = frame_max;
        client.open_channel(1).await;
        Ok(client)
    }

    pub(crate) async fn open_channel(&mut self, channel: u16) {
        self.channel = channel;
        self.call(ChannelOpen {}).await;
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    pub(crate) async fn send(&mut self, method: impl Into<Method>) {
        let mut frame = Vec::new();
        method.into().encode(self.channel, &mut frame);
        self.write(&frame).await;
    }

    pub(crate) async fn publish(
        &mut self,
        method: BasicPublish,
        properties: &Properties,
        body: &[u8],
    ) {
        let mut frames = Vec::new();
        method.encode(self.channel, &mut frames);
        put_content(self.channel, properties, body, self.frame_max, &mut frames);
        self.write(&frames).await;
    }

    /// Publishes through the default exchange.
    pub(crate) async fn send_to(&mut self, queue: &str, body: impl AsRef<[u8]>) {
        self.publish(route("", queue), &Properties::default(), body.as_ref()).await;
    }

    /// Returns false if the broker has closed the socket.
    async fn read(&mut self) -> bool {
        let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.input)).await;
        matches!(read.expect("the broker sends or closes in time"), Ok(1..))
    }

    pub(crate) async fn read_to_end(mut self) -> Bytes {
        while self.read().await {}
        self.input.freeze()
    }

    pub(crate) async fn payload(&mut self) -> Payload {
        loop {
            if let Some(frame) = Frame::take(&mut self.input, self.frame_max).unwrap() {
                return frame.payload;
            }
            assert!(self.read().await, "the broker has closed the socket");
        }
    }

    pub(crate) async fn method(&mut self) -> Method {
        loop {
            match self.payload().await {
                Payload::Method(method) => return method,
                Payload::Heartbeat => (),
                other => panic!("expected a method, but got {other:?}"),
            }
        }
    }

    /// Reads the frames that follow a method with content.
    pub(crate) async fn content(&mut self, tag: u64, redelivered: bool) -> Message {
        let Payload::Header(header) = self.payload().await else { panic!("expected a header") };
        let mut body = Vec::new();
        while (body.len() as u64) < header.body_bytes {
            let Payload::Body(chunk) = self.payload().await else { panic!("expected a body") };
            body.extend_from_slice(&chunk);
        }
        Message { tag, redelivered, properties: header.properties, body: body.into() }
    }

    /// Returns the next method other than a delivery. It reopens a channel that the broker has closed.
    pub(crate) async fn reply(&mut self) -> Result<Method, Closed> {
        let (is_connection, code, text, class, method) = loop {
            match self.method().await {
                Method::BasicDeliver(deliver) => {
                    let message = self.content(deliver.delivery_tag, deliver.redelivered).await;
                    self.deliveries.push_back(message);
                }
                Method::ChannelClose(close) => {
                    self.send(ChannelCloseOk {}).await;
                    self.send(ChannelOpen {}).await;
                    assert_eq!(self.method().await, ChannelOpenOk {}.into());
                    break (
                        false,
                        close.reply_code,
                        close.reply_text,
                        close.class_id,
                        close.method_id,
                    );
                }
                Method::ConnectionClose(close) => {
                    break (
                        true,
                        close.reply_code,
                        close.reply_text,
                        close.class_id,
                        close.method_id,
                    );
                }
                method => return Ok(method),
            }
        };
        Err(Closed { code, text, method: amqp::MethodId::new(class, method), is_connection })
    }

    pub(crate) async fn try_call(&mut self, method: impl Into<Method>) -> Result<Method, Closed> {
        self.send(method).await;
        self.reply().await
    }

    pub(crate) async fn call(&mut self, method: impl Into<Method>) -> Method {
        self.try_call(method).await.unwrap()
    }

    /// Returns the reply code with which `method` fails.
    pub(crate) async fn error(&mut self, method: impl Into<Method>) -> u16 {
        self.try_call(method).await.unwrap_err().code
    }

    pub(crate) async fn closed(&mut self) -> Closed {
        self.reply().await.unwrap_err()
    }

    pub(crate) async fn declare(&mut self, declare: QueueDeclare) -> QueueDeclareOk {
        match self.call(declare).await {
            Method::QueueDeclareOk(declared) => declared,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the number of ready messages.
    pub(crate) async fn ready(&mut self, queue: &str) -> u32 {
        self.declare(passive(queue)).await.message_count
    }

    pub(crate) async fn get(&mut self, queue: &str) -> Option<Message> {
        match self.call(BasicGet { queue: queue.into(), no_ack: false }).await {
            Method::BasicGetOk(got) => Some(self.content(got.delivery_tag, got.redelivered).await),
            Method::BasicGetEmpty(_) => None,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn delivery(&mut self) -> Message {
        if let Some(message) = self.deliveries.pop_front() {
            return message;
        }
        match self.method().await {
            Method::BasicDeliver(deliver) => {
                self.content(deliver.delivery_tag, deliver.redelivered).await
            }
            other => panic!("expected a delivery, but got {other:?}"),
        }
    }

    pub(crate) async fn ack(&mut self, delivery_tag: u64) {
        self.send(BasicAck { delivery_tag, multiple: false }).await;
    }

    /// Waits for the confirms of these messages, and returns true for each one that is acknowledged.
    pub(crate) async fn confirms(&mut self, sequences: impl IntoIterator<Item = u64>) -> Vec<bool> {
        let mut verdicts: Vec<_> = sequences.into_iter().map(|sequence| (sequence, None)).collect();
        while verdicts.iter().any(|(_, verdict)| verdict.is_none()) {
            let (tag, multiple, is_ack) = match self.reply().await.unwrap() {
                Method::BasicAck(ack) => (ack.delivery_tag, ack.multiple, true),
                Method::BasicNack(nack) => (nack.delivery_tag, nack.multiple, false),
                other => panic!("expected a confirm, but got {other:?}"),
            };
            for (sequence, verdict) in &mut verdicts {
                if *sequence == tag || (multiple && *sequence < tag) {
                    verdict.get_or_insert(is_ack);
                }
            }
        }
        verdicts.into_iter().filter_map(|(_, verdict)| verdict).collect()
    }

    pub(crate) async fn close(mut self) {
        self.channel = 0;
        assert_eq!(self.call(ConnectionClose::default()).await, ConnectionCloseOk {}.into());
    }
}
