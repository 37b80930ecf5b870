//! The methods of the classes `connection`, `channel`, `exchange`, `queue`, `basic`, `confirm` and
//! `tx`, with RabbitMQ's extensions.
//!
//! A `String` is a short string that must be UTF-8, and `Bytes` is a long string. With `no_wait`, the
//! client expects no reply.

mod declare;

use bytes::Bytes;

use self::declare::methods;
use crate::envelope::{self, FrameKind};
use crate::exception::{Exception, MethodId, ReplyCode};
use crate::short_string::ShortString;
use crate::table::FieldTable;
use crate::wire::{Field, Output, Reader, Writer};

methods! {
    /// The server's greeting, with space-separated lists of SASL mechanisms and locales.
    ConnectionStart = (10, 10, "connection.start") {
        version_major: u8,
        version_minor: u8,
        server_properties: FieldTable,
        mechanisms: Bytes,
        locales: Bytes,
    };
    ConnectionStartOk = (10, 11, "connection.start-ok") {
        client_properties: FieldTable,
        mechanism: String,
        /// The credentials. Never log them.
        response: Bytes,
        locale: String,
    };
    ConnectionSecure = (10, 20, "connection.secure") { challenge: Bytes };
    ConnectionSecureOk = (10, 21, "connection.secure-ok") { response: Bytes };
    /// The server's limits. The heartbeat is in seconds.
    ConnectionTune = (10, 30, "connection.tune") { channel_max: u16, frame_max: u32, heartbeat: u16 };
    /// The limits that the client chose. 0 means no limit, or no heartbeats.
    ConnectionTuneOk = (10, 31, "connection.tune-ok") { channel_max: u16, frame_max: u32, heartbeat: u16 };
    ConnectionOpen = (10, 40, "connection.open") { virtual_host: String } [ShortString, bool];
    ConnectionOpenOk = (10, 41, "connection.open-ok") [ShortString] {};
    ConnectionClose = (10, 50, "connection.close") {
        reply_code: u16,
        reply_text: String,
        class_id: u16,
        method_id: u16,
    };
    ConnectionCloseOk = (10, 51, "connection.close-ok") {};
    ConnectionBlocked = (10, 60, "connection.blocked") { reason: String };
    ConnectionUnblocked = (10, 61, "connection.unblocked") {};
    /// Replaces the credentials of an open connection.
    ConnectionUpdateSecret = (10, 70, "connection.update-secret") { new_secret: Bytes, reason: String };
    ConnectionUpdateSecretOk = (10, 71, "connection.update-secret-ok") {};

    ChannelOpen = (20, 10, "channel.open") [ShortString] {};
    ChannelOpenOk = (20, 11, "channel.open-ok") [Bytes] {};
    ChannelFlow = (20, 20, "channel.flow") { active: bool };
    ChannelFlowOk = (20, 21, "channel.flow-ok") { active: bool };
    ChannelClose = (20, 40, "channel.close") {
        reply_code: u16,
        reply_text: String,
        class_id: u16,
        method_id: u16,
    };
    ChannelCloseOk = (20, 41, "channel.close-ok") {};

    ExchangeDeclare = (40, 10, "exchange.declare") [u16] {
        exchange: String,
        /// The specification's `type`, such as `topic`.
        kind: String,
        /// Only checks that the exchange exists.
        passive: bool,
        durable: bool,
        auto_delete: bool,
        /// Only other exchanges can publish to the exchange.
        internal: bool,
        no_wait: bool,
        arguments: FieldTable,
    };
    ExchangeDeclareOk = (40, 11, "exchange.declare-ok") {};
    ExchangeDelete = (40, 20, "exchange.delete") [u16] { exchange: String, if_unused: bool, no_wait: bool };
    ExchangeDeleteOk = (40, 21, "exchange.delete-ok") {};
    ExchangeBind = (40, 30, "exchange.bind") [u16] {
        destination: String,
        source: String,
        routing_key: String,
        no_wait: bool,
        arguments: FieldTable,
    };
    ExchangeBindOk = (40, 31, "exchange.bind-ok") {};
    ExchangeUnbind = (40, 40, "exchange.unbind") [u16] {
        destination: String,
        source: String,
        routing_key: String,
        no_wait: bool,
        arguments: FieldTable,
    };
    ExchangeUnbindOk = (40, 51, "exchange.unbind-ok") {};

    QueueDeclare = (50, 10, "queue.declare") [u16] {
        /// If it is empty, the server generates a name.
        queue: String,
        /// Only checks that the queue exists.
        passive: bool,
        durable: bool,
        exclusive: bool,
        auto_delete: bool,
        no_wait: bool,
        arguments: FieldTable,
    };
    QueueDeclareOk = (50, 11, "queue.declare-ok") { queue: String, message_count: u32, consumer_count: u32 };
    QueueBind = (50, 20, "queue.bind") [u16] {
        queue: String,
        exchange: String,
        routing_key: String,
        no_wait: bool,
        arguments: FieldTable,
    };
    QueueBindOk = (50, 21, "queue.bind-ok") {};
    QueuePurge = (50, 30, "queue.purge") [u16] { queue: String, no_wait: bool };
    QueuePurgeOk = (50, 31, "queue.purge-ok") { message_count: u32 };
    QueueDelete = (50, 40, "queue.delete") [u16] { queue: String, if_unused: bool, if_empty: bool, no_wait: bool };
    QueueDeleteOk = (50, 41, "queue.delete-ok") { message_count: u32 };
    QueueUnbind = (50, 50, "queue.unbind") [u16] {
        queue: String,
        exchange: String,
        routing_key: String,
        arguments: FieldTable,
    };
    QueueUnbindOk = (50, 51, "queue.unbind-ok") {};

    BasicQos = (60, 10, "basic.qos") {
        prefetch_size: u32,
        prefetch_count: u16,
        /// The limit applies to the whole channel instead of to each consumer.
        global: bool,
    };
    BasicQosOk = (60, 11, "basic.qos-ok") {};
    BasicConsume = (60, 20, "basic.consume") [u16] {
        queue: String,
        /// If it is empty, the server generates a tag.
        consumer_tag: String,
        no_local: bool,
        no_ack: bool,
        exclusive: bool,
        no_wait: bool,
        arguments: FieldTable,
    };
    BasicConsumeOk = (60, 21, "basic.consume-ok") { consumer_tag: String };
    BasicCancel = (60, 30, "basic.cancel") { consumer_tag: String, no_wait: bool };
    BasicCancelOk = (60, 31, "basic.cancel-ok") { consumer_tag: String };
    /// Content follows it.
    BasicPublish = (60, 40, "basic.publish") [u16] {
        exchange: String,
        routing_key: String,
        /// The server returns the message if it matches no queue.
        mandatory: bool,
        immediate: bool,
    };
    /// Content follows it.
    BasicReturn = (60, 50, "basic.return") {
        reply_code: u16,
        reply_text: String,
        exchange: String,
        routing_key: String,
    };
    /// Content follows it.
    BasicDeliver = (60, 60, "basic.deliver") {
        consumer_tag: String,
        delivery_tag: u64,
        redelivered: bool,
        exchange: String,
        routing_key: String,
    };
    BasicGet = (60, 70, "basic.get") [u16] { queue: String, no_ack: bool };
    /// Content follows it.
    BasicGetOk = (60, 71, "basic.get-ok") {
        delivery_tag: u64,
        redelivered: bool,
        exchange: String,
        routing_key: String,
        message_count: u32,
    };
    BasicGetEmpty = (60, 72, "basic.get-empty") [ShortString] {};
    /// A consumer's ack, or the server's confirm of a publish.
    BasicAck = (60, 80, "basic.ack") { delivery_tag: u64, multiple: bool };
    BasicReject = (60, 90, "basic.reject") { delivery_tag: u64, requeue: bool };
    BasicRecoverAsync = (60, 100, "basic.recover-async") { requeue: bool };
    BasicRecover = (60, 110, "basic.recover") { requeue: bool };
    BasicRecoverOk = (60, 111, "basic.recover-ok") {};
    BasicNack = (60, 120, "basic.nack") { delivery_tag: u64, multiple: bool, requeue: bool };

    ConfirmSelect = (85, 10, "confirm.select") { no_wait: bool };
    ConfirmSelectOk = (85, 11, "confirm.select-ok") {};

    TxSelect = (90, 10, "tx.select") {};
    TxCommit = (90, 20, "tx.commit") {};
    TxRollback = (90, 30, "tx.rollback") {};
    /// This item is internal to Quartet.
    #[doc(hidden)]
    TxSelectOk = (90, 11, "tx.select-ok") {};
    /// This item is internal to Quartet.
    #[doc(hidden)]
    TxCommitOk = (90, 21, "tx.commit-ok") {};
    /// This item is internal to Quartet.
    #[doc(hidden)]
    TxRollbackOk = (90, 31, "tx.rollback-ok") {};
}

impl Method {
    /// Decodes the payload of a method frame.
    ///
    /// # Errors
    ///
    /// If the method is unknown or malformed. The exception has its class and method numbers.
    pub fn decode(payload: &Bytes) -> Result<Self, Exception> {
        let mut reader = Reader::new(payload);
        let class = read_field(&mut reader, "a method frame", "the class")?;
        let method = read_field(&mut reader, "a method frame", "the method")?;
        let id = MethodId::new(class, method);
        Self::read_arguments(id, &mut reader).map_err(|exception| exception.in_method(id))
    }
}

fn read_field<T: Field>(
    reader: &mut Reader<'_>,
    method: &str,
    field: &str,
) -> Result<T, Exception> {
    T::read(reader).map_err(|error| error.at(method, field))
}

fn unknown_method(MethodId { class, method }: MethodId) -> Exception {
    let detail = format!("method {method} of class {class} is not supported");
    Exception::new(ReplyCode::NotImplemented, detail)
}

impl From<&Exception> for ConnectionClose {
    fn from(exception: &Exception) -> Self {
        Self {
            reply_code: exception.code.number(),
            reply_text: exception.to_string(),
            class_id: exception.method.class,
            method_id: exception.method.method,
        }
    }
}

impl From<&Exception> for ChannelClose {
    fn from(exception: &Exception) -> Self {
        let ConnectionClose { reply_code, reply_text, class_id, method_id } = exception.into();
        Self { reply_code, reply_text, class_id, method_id }
    }
}
