//! The methods that open a connection: the greeting, the login and the tuning.

use std::fmt;

use bytes::Bytes;

use crate::frame::MIN_FRAME_MAX;
use crate::method::{ConnectionStart, ConnectionStartOk, ConnectionTune, ConnectionTuneOk};
use crate::{Exception, FieldTable, ReplyCode, Value};

/// The frame size that the server offers, as RabbitMQ does. Some clients mishandle 0, for no limit.
pub const FRAME_MAX: u32 = 131_072;

/// The release of RabbitMQ whose behavior the server follows. Clients choose features by it.
const COMPATIBLE_VERSION: &str = "4.2.0";

/// RabbitMQ's extensions. Clients use one only if the server announces it.
const CAPABILITIES: [&str; 9] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

/// The limits that the server offers, or those that the client has chosen from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tuning {
    /// The highest channel number.
    pub channel_max: u16,
    pub frame_max: u32,
    /// The heartbeat timeout. With 0, neither side sends heartbeats.
    pub heartbeat_seconds: u16,
}

impl Tuning {
    /// Returns an offer with [`FRAME_MAX`].
    #[must_use]
    pub const fn new(channel_max: u16, heartbeat_seconds: u16) -> Self {
        Self { channel_max, frame_max: FRAME_MAX, heartbeat_seconds }
    }

    pub(super) const fn offer(self) -> ConnectionTune {
        let Self { channel_max, frame_max, heartbeat_seconds } = self;
        ConnectionTune { channel_max, frame_max, heartbeat: heartbeat_seconds }
    }

    /// Checks the client's choice against this offer. A limit of 0 accepts the server's.
    pub(super) fn negotiate(self, choice: &ConnectionTuneOk) -> Result<Self, Exception> {
        let channel_max =
            if choice.channel_max == 0 { self.channel_max } else { choice.channel_max };
        let frame_max = if choice.frame_max == 0 { self.frame_max } else { choice.frame_max };
        let detail = if channel_max > self.channel_max {
            format!("channel_max is {channel_max}, but the limit is {}", self.channel_max)
        } else if !(MIN_FRAME_MAX..=self.frame_max).contains(&frame_max) {
            format!("frame_max is {frame_max}, but must be {MIN_FRAME_MAX} to {}", self.frame_max)
        } else {
            return Ok(Self { channel_max, frame_max, heartbeat_seconds: choice.heartbeat });
        };
        Err(Exception::new(ReplyCode::NotAllowed, detail))
    }
}

fn text(text: &'static str) -> Value {
    Value::String(Bytes::from_static(text.as_bytes()))
}

pub(super) fn greeting() -> ConnectionStart {
    let capabilities = CAPABILITIES.into_iter().map(|name| (name, Value::Bool(true))).collect();
    let server_properties = [
        ("capabilities", Value::Table(capabilities)),
        ("product", text("Quartet")),
        ("version", text(COMPATIBLE_VERSION)),
        ("quartet_version", text(env!("CARGO_PKG_VERSION"))),
        ("platform", text("Rust")),
    ];
    ConnectionStart {
        version_major: 0,
        version_minor: 9,
        server_properties: server_properties.into_iter().collect(),
        mechanisms: Bytes::from_static(b"PLAIN AMQPLAIN"),
        locales: Bytes::from_static(b"en_US"),
    }
}

/// The credentials and the description of a client.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Login {
    pub user: String,
    pub password: String,
    /// The name that the application has given the connection, or else that of its library.
    pub client_name: String,
    /// The client understands a `basic.cancel` from the server.
    pub accepts_cancel: bool,
    /// The client understands `connection.blocked` and `connection.unblocked`.
    pub accepts_blocked: bool,
}

impl Login {
    pub(super) fn parse(start_ok: &ConnectionStartOk) -> Result<Self, Exception> {
        let mechanism = start_ok.mechanism.as_str();
        let credentials = match mechanism {
            "PLAIN" => plain_credentials(&start_ok.response),
            "AMQPLAIN" => table_credentials(&start_ok.response),
            _ => {
                let detail = format!(
                    "the login mechanism '{mechanism}' is not supported; use PLAIN with a token as \
                     the password"
                );
                return Err(Exception::new(ReplyCode::NotImplemented, detail));
            }
        };
        let Some((user, password)) = credentials else {
            let detail = format!("the {mechanism} response has no user name and password");
            return Err(Exception::new(ReplyCode::AccessRefused, detail));
        };
        let properties = &start_ok.client_properties;
        let client_name =
            text_field(properties, "connection_name").or_else(|| text_field(properties, "product"));
        let has_capability = |name| match properties.get("capabilities") {
            Some(Value::Table(capabilities)) => capabilities.get(name) == Some(Value::Bool(true)),
            _ => false,
        };
        Ok(Self {
            user,
            password,
            client_name: client_name.unwrap_or_default(),
            accepts_cancel: has_capability("consumer_cancel_notify"),
            accepts_blocked: has_capability("connection.blocked"),
        })
    }
}

/// Omits the password.
impl fmt::Debug for Login {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Returns the user and the password of a PLAIN response (RFC 4616).
fn plain_credentials(response: &[u8]) -> Option<(String, String)> {
    let (_authorization_identity, rest) = str::from_utf8(response).ok()?.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    Some((user.to_owned(), password.to_owned()))
}

/// Returns the user and the password of an AMQPLAIN response, which is a table without its length.
fn table_credentials(response: &Bytes) -> Option<(String, String)> {
    let table = FieldTable::decode(response.clone()).ok()?;
    Some((text_field(&table, "LOGIN")?, text_field(&table, "PASSWORD")?))
}

fn text_field(table: &FieldTable, name: &str) -> Option<String> {
    table.get(name)?.as_str().map(str::to_owned)
}
