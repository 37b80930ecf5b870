//! An AMQP client with one channel.

use amqp::frame::{PROTOCOL_HEADER, put_content};
use amqp::method::{
    BasicPublish, ChannelOpen, ConfirmSelect, ConnectionOpen, ConnectionStartOk, ConnectionTuneOk,
    Method,
};
use amqp::session::FRAME_MAX;
use amqp::{FieldTable, Frame, Payload, Properties};
use bytes::BytesMut;
use testkit::TIMEOUT;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::services::Target;

pub(super) struct AmqpClient {
    stream: TcpStream,
    input: BytesMut,
    channel: u16,
}

impl AmqpClient {
    /// Logs in, and opens a channel with confirms.
    pub(super) async fn connect(target: Target<'_>, name: &str) -> Self {
        let stream = TcpStream::connect(target.address).await.unwrap();
        let mut client = Self { stream, input: BytesMut::new(), channel: 0 };
        client.stream.write_all(&PROTOCOL_HEADER).await.unwrap();
        client.receive().await;
        let start_ok = ConnectionStartOk {
            client_properties: FieldTable::new().with("connection_name", name),
            mechanism: "PLAIN".into(),
            response: "\0guest\0guest".into(),
            locale: "en_US".into(),
        };
        client.call(start_ok).await;
        client.send(ConnectionTuneOk { channel_max: 0, frame_max: FRAME_MAX, heartbeat: 0 }).await;
        client.call(ConnectionOpen { virtual_host: "/".into() }).await;
        client.channel = 1;
        client.call(ChannelOpen {}).await;
        client.call(ConfirmSelect::default()).await;
        client
    }

    pub(super) async fn call(&mut self, method: impl Into<Method>) -> Method {
        self.send(method).await;
        self.receive().await
    }

    /// Publishes through the default exchange, and returns the confirm.
    pub(super) async fn publish(&mut self, queue: &str, body: &str) -> Method {
        self.send(BasicPublish { routing_key: queue.into(), ..BasicPublish::default() }).await;
        let mut content = Vec::new();
        put_content(self.channel, &Properties::default(), body.as_bytes(), FRAME_MAX, &mut content);
        self.stream.write_all(&content).await.unwrap();
        self.receive().await
    }

    async fn send(&mut self, method: impl Into<Method>) {
        let mut frame = Vec::new();
        method.into().encode(self.channel, &mut frame);
        self.stream.write_all(&frame).await.unwrap();
    }

    /// Returns the next method, and skips all other frames.
    async fn receive(&mut self) -> Method {
        loop {
            while let Some(frame) = Frame::take(&mut self.input, FRAME_MAX).unwrap() {
                if let Payload::Method(method) = frame.payload {
                    return method;
                }
            }
            let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.input)).await;
            assert_ne!(read.unwrap().unwrap(), 0, "the broker has closed the connection");
        }
    }
}
