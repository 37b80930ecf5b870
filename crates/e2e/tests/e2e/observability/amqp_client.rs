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
        let method = BasicPublish { routing_key: queue.into(), ..BasicPublish::default() };
        self.publish_with(method, &Properties::default(), body).await
    }

    /// Publishes a message with properties, and returns the confirm.
    pub(super) async fn publish_with(
        &mut self,
        method: BasicPublish,
        properties: &Properties,
        body: &str,
    ) -> Method {
        self.send(method).await;
        let mut content = Vec::new();
        put_content(self.channel, properties, body.as_bytes(), FRAME_MAX, &mut content);
        self.stream.write_all(&content).await.unwrap();
        self.receive().await
    }

    pub(super) async fn send(&mut self, method: impl Into<Method>) {
        let mut frame = Vec::new();
        method.into().encode(self.channel, &mut frame);
        self.stream.write_all(&frame).await.unwrap();
    }

    /// Returns the header `traceparent` of the next message.
    pub(super) async fn next_traceparent(&mut self) -> String {
        loop {
            if let Payload::Header(content) = self.next_frame().await {
                let header = content.properties.headers.unwrap().get("traceparent").unwrap();
                return header.as_str().unwrap().to_owned();
            }
        }
    }

    /// Returns the next method, and skips all other frames.
    async fn receive(&mut self) -> Method {
        loop {
            if let Payload::Method(method) = self.next_frame().await {
                return method;
            }
        }
    }

    async fn next_frame(&mut self) -> Payload {
        loop {
            if let Some(frame) = Frame::take(&mut self.input, FRAME_MAX).unwrap() {
                return frame.payload;
            }
            let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.input)).await;
            assert_ne!(read.unwrap().unwrap(), 0, "the broker has closed the connection");
        }
    }
}
