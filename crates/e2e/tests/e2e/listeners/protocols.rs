//! The description of each protocol. The bytes are written by hand, so that they do not depend on the
//! codecs under test.

/// The facts that the suite needs about one listener.
pub(super) struct Protocol {
    pub(super) service: &'static str,
    /// The setting that has the listener's address, which is also its label in logs and metrics.
    pub(super) listener: &'static str,
    /// Returns a request whose reply has `id`, which is positive. Requests with odd and even IDs should
    /// take different paths through the server, and those with odd IDs must need the login.
    pub(super) request: fn(id: u16) -> Vec<u8>,
    /// Returns a request with a reply of at least a few hundred bytes.
    pub(super) request_with_large_reply: fn() -> Vec<u8>,
    /// Parses the first reply in the input, if it is complete.
    pub(super) parse_reply: fn(input: &[u8]) -> Option<ParsedReply>,
    /// Returns the requests that log in with a token. Each gets one reply.
    pub(super) login: fn(token: &str) -> Vec<Vec<u8>>,
    /// Returns the bytes that a client without a token sends before its first request. Their replies
    /// are not parsed as replies.
    pub(super) handshake: fn() -> Vec<u8>,
    /// Returns the start of a request that exceeds the size limit.
    pub(super) oversized_request: fn() -> Vec<u8>,
    pub(super) malformed_request: &'static [u8],
    /// The server sends one line in plaintext before the TLS handshake.
    pub(super) greets_before_tls: bool,
}

pub(super) struct ParsedReply {
    pub(super) len: usize,
    /// `None` for a reply that has no ID, such as an error.
    pub(super) id: Option<u16>,
}

pub(super) const HTTP: Protocol = Protocol {
    service: "gateway",
    listener: "listen",
    request: |id| http_request(id, if id % 2 == 0 { "/healthz" } else { "/v1/routes" }),
    request_with_large_reply: || b"GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n".to_vec(),
    parse_reply: parse_http_response,
    login: |_| Vec::new(),
    handshake: Vec::new,
    oversized_request: || format!("GET / HTTP/1.1\r\nx-large: {}", "x".repeat(100_000)).into(),
    malformed_request: b"not HTTP at all\r\n\r\n",
    greets_before_tls: false,
};

pub(super) const PEER_HTTP: Protocol = Protocol {
    service: "coordinator",
    listener: "peer_listen",
    // Only the error responses of this listener have a trace ID.
    request: |id| http_request(id, "/unknown"),
    ..HTTP
};

/// Encodes a request whose response has `id` as its trace ID.
fn http_request(id: u16, path: &str) -> Vec<u8> {
    let traceparent = format!("00-{id:032x}-0000000000000001-00");
    format!("GET {path} HTTP/1.1\r\nhost: localhost\r\ntraceparent: {traceparent}\r\n\r\n").into()
}

fn parse_http_response(input: &[u8]) -> Option<ParsedReply> {
    let head_len = input.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
    let head = std::str::from_utf8(&input[..head_len]).unwrap();
    let header =
        |name: &str| head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    let body_len: usize = header("content-length").expect("a length").parse().unwrap();
    let id = header(api::headers::TRACE_ID).and_then(|id| u16::from_str_radix(id, 16).ok());
    (input.len() >= head_len + body_len).then_some(ParsedReply { len: head_len + body_len, id })
}

pub(super) const DNS: Protocol = Protocol {
    service: "coordinator",
    listener: "consul.dns_listen",
    request: |id| dns_query(id, if id % 2 == 0 { "example.com" } else { "web.service.consul" }),
    request_with_large_reply: || dns_query(1, &vec!["x".repeat(60); 4].join(".")),
    parse_reply: |input| {
        let (prefix, rest) = input.split_first_chunk()?;
        let message = rest.get(..usize::from(u16::from_be_bytes(*prefix)))?;
        let id = message.first_chunk().copied().map(u16::from_be_bytes);
        Some(ParsedReply { len: prefix.len() + message.len(), id })
    },
    login: |_| Vec::new(),
    handshake: Vec::new,
    oversized_request: || u16::MAX.to_be_bytes().to_vec(),
    malformed_request: b"\0\x01x",
    greets_before_tls: false,
};

/// Encodes a query for an A record (RFC 1035, section 4.1).
fn dns_query(id: u16, name: &str) -> Vec<u8> {
    const NO_FLAGS_AND_ONE_QUESTION: [u8; 10] = [0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    const TYPE_A_AND_CLASS_IN: [u8; 4] = [0, 1, 0, 1];
    let mut message = [&id.to_be_bytes()[..], &NO_FLAGS_AND_ONE_QUESTION].concat();
    for label in name.split('.').chain([""]) {
        message.push(label.len() as u8);
        message.extend_from_slice(label.as_bytes());
    }
    message.extend_from_slice(&TYPE_A_AND_CLASS_IN);
    [&(message.len() as u16).to_be_bytes()[..], &message].concat()
}

pub(super) const KAFKA: Protocol = Protocol {
    service: "broker",
    listener: "kafka.listen",
    request: |id| {
        let no_topics = 0_i32.to_be_bytes();
        match id % 2 {
            0 => kafka_request(KafkaApi::API_VERSIONS, id, &[]),
            _ => kafka_request(KafkaApi::METADATA, id, &no_topics),
        }
    },
    request_with_large_reply: || kafka_request(KafkaApi::API_VERSIONS, 1, &[]),
    parse_reply: |input| {
        let (prefix, rest) = input.split_first_chunk()?;
        let response = rest.get(..u32::from_be_bytes(*prefix) as usize)?;
        let correlation_id = u32::from_be_bytes(*response.first_chunk()?);
        Some(ParsedReply { len: prefix.len() + response.len(), id: correlation_id.try_into().ok() })
    },
    login: |token| {
        let plain = format!("\0user\0{token}");
        let credentials = [&(plain.len() as u32).to_be_bytes(), plain.as_bytes()].concat();
        vec![
            kafka_request(KafkaApi::SASL_HANDSHAKE, 0, b"\0\x05PLAIN"),
            kafka_request(KafkaApi::SASL_AUTHENTICATE, 0, &credentials),
        ]
    },
    handshake: Vec::new,
    oversized_request: || i32::MAX.to_be_bytes().to_vec(),
    malformed_request: b"\0\0\0\x01x",
    greets_before_tls: false,
};

struct KafkaApi {
    key: i16,
    version: i16,
}

impl KafkaApi {
    const METADATA: Self = Self { key: 3, version: 1 };
    const SASL_HANDSHAKE: Self = Self { key: 17, version: 1 };
    const API_VERSIONS: Self = Self { key: 18, version: 0 };
    const SASL_AUTHENTICATE: Self = Self { key: 36, version: 0 };
}

fn kafka_request(api: KafkaApi, correlation_id: u16, body: &[u8]) -> Vec<u8> {
    let no_client_id = -1_i16;
    let request = [
        &api.key.to_be_bytes()[..],
        &api.version.to_be_bytes(),
        &u32::from(correlation_id).to_be_bytes(),
        &no_client_id.to_be_bytes(),
        body,
    ]
    .concat();
    [&(request.len() as u32).to_be_bytes()[..], &request].concat()
}

pub(super) const AMQP: Protocol = Protocol {
    service: "broker",
    listener: "amqp.listen",
    // The reply to the cancellation of an unknown consumer repeats its tag.
    request: |id| match id % 2 {
        0 => amqp_cancel(&id.to_string()),
        _ => [amqp_method(1, AMQP_BASIC_QOS, &[0; 7]), amqp_cancel(&id.to_string())].concat(),
    },
    request_with_large_reply: || amqp_cancel(&"x".repeat(255)),
    parse_reply: parse_amqp_reply,
    login: |token| vec![[amqp_handshake(token), amqp_cancel("login")].concat()],
    handshake: || amqp_handshake("guest"),
    oversized_request: || b"\x01\0\x01\x7f\xff\xff\xff".to_vec(),
    malformed_request: b"\x01\0\x01\0\0\0\x01x\xce",
    greets_before_tls: false,
};

// The class and the number of each method.
const AMQP_START_OK: [u8; 4] = [0, 10, 0, 11];
const AMQP_TUNE_OK: [u8; 4] = [0, 10, 0, 31];
const AMQP_CONNECTION_OPEN: [u8; 4] = [0, 10, 0, 40];
const AMQP_CHANNEL_OPEN: [u8; 4] = [0, 20, 0, 10];
const AMQP_BASIC_QOS: [u8; 4] = [0, 60, 0, 10];
const AMQP_BASIC_CANCEL: [u8; 4] = [0, 60, 0, 30];
const AMQP_BASIC_CANCEL_OK: [u8; 4] = [0, 60, 0, 31];

fn amqp_method(channel: u16, method: [u8; 4], arguments: &[u8]) -> Vec<u8> {
    const METHOD_FRAME: [u8; 1] = [1];
    const FRAME_END: [u8; 1] = [0xce];
    let len = ((method.len() + arguments.len()) as u32).to_be_bytes();
    [&METHOD_FRAME[..], &channel.to_be_bytes(), &len, &method, arguments, &FRAME_END].concat()
}

/// Logs in without heartbeats, and opens channel 1.
fn amqp_handshake(token: &str) -> Vec<u8> {
    let plain = format!("\0user\0{token}");
    let no_properties = [0; 4];
    let plain_len = (plain.len() as u32).to_be_bytes();
    let start_ok = [&no_properties[..], b"\x05PLAIN", &plain_len, plain.as_bytes(), b"\x05en_US"];
    [
        b"AMQP\0\0\x09\x01".to_vec(),
        amqp_method(0, AMQP_START_OK, &start_ok.concat()),
        amqp_method(0, AMQP_TUNE_OK, &[0; 8]),
        amqp_method(0, AMQP_CONNECTION_OPEN, b"\x01/\0\0"),
        amqp_method(1, AMQP_CHANNEL_OPEN, &[0]),
    ]
    .concat()
}

fn amqp_cancel(tag: &str) -> Vec<u8> {
    let no_flags = [0];
    amqp_method(1, AMQP_BASIC_CANCEL, &[&[tag.len() as u8], tag.as_bytes(), &no_flags].concat())
}

/// Skips all frames up to the next `basic.cancel-ok`.
fn parse_amqp_reply(input: &[u8]) -> Option<ParsedReply> {
    let mut rest = input;
    loop {
        let (_type_and_channel, frame) = rest.split_first_chunk::<3>()?;
        let (len, frame) = frame.split_first_chunk()?;
        let (payload, frame) = frame.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        (_, rest) = frame.split_first()?;
        if let Some([_tag_len, tag @ ..]) = payload.strip_prefix(&AMQP_BASIC_CANCEL_OK) {
            let id = String::from_utf8_lossy(tag).parse().ok();
            return Some(ParsedReply { len: input.len() - rest.len(), id });
        }
    }
}

pub(super) const NATS: Protocol = Protocol {
    service: "broker",
    listener: "nats.listen",
    // Only the requester gets the status of a request without responders, on its reply subject.
    request: |id| nats_request(if id % 2 == 0 { "$JS.API.INFO" } else { "absent" }, id),
    request_with_large_reply: || nats_request(&"x".repeat(250), 1),
    parse_reply: parse_nats_status,
    login: |token| vec![[nats_handshake(token), nats_request("absent", 0)].concat()],
    handshake: || nats_handshake(""),
    oversized_request: || b"PUB large 999999999\r\n".to_vec(),
    malformed_request: b"PUB small 1\r\nxx\r\n",
    greets_before_tls: true,
};

/// The listener with `nats.tls_handshake_first`.
pub(super) const NATS_TLS_FIRST: Protocol = Protocol { greets_before_tls: false, ..NATS };

fn nats_handshake(token: &str) -> Vec<u8> {
    let options = r#""verbose":false,"headers":true,"no_responders":true"#;
    format!("CONNECT {{{options},\"auth_token\":\"{token}\"}}\r\nSUB reply.* 1\r\n").into()
}

fn nats_request(subject: &str, id: u16) -> Vec<u8> {
    format!("PUB {subject} reply.{id} 0\r\n\r\n").into()
}

/// Skips all lines up to the next `HMSG`.
fn parse_nats_status(input: &[u8]) -> Option<ParsedReply> {
    let mut len = 0;
    for line in input.split_inclusive(|byte| *byte == b'\n') {
        len += line.len();
        let line = str::from_utf8(line).unwrap().strip_suffix("\r\n")?;
        let Some(arguments) = line.strip_prefix("HMSG reply.") else { continue };
        let (id, _sid_and_sizes) = arguments.split_once(' ').unwrap();
        let (_, size) = arguments.rsplit_once(' ').unwrap();
        len += size.parse::<usize>().unwrap() + "\r\n".len();
        return (input.len() >= len).then(|| ParsedReply { len, id: id.parse().ok() });
    }
    None
}

pub(super) const REDIS: Protocol = Protocol {
    service: "replica",
    listener: "redis.listen",
    request: |id| match id % 2 {
        0 => format!("ECHO {id}\r\n").into(),
        // The reply is the length of the value.
        _ => format!("SETRANGE key-{id} {} x\r\n", id - 1).into(),
    },
    request_with_large_reply: || format!("ECHO {}\r\n", "x".repeat(4000)).into(),
    parse_reply: |input| {
        let mut lines = input.split_inclusive(|byte| *byte == b'\n');
        let mut next_line = || lines.next().filter(|line| line.ends_with(b"\r\n"));
        let first = next_line()?;
        let mut len = first.len();
        let mut value = &first[1..];
        if first.starts_with(b"$") {
            value = next_line()?;
            len += value.len();
        }
        Some(ParsedReply { len, id: String::from_utf8_lossy(value).trim().parse().ok() })
    },
    login: |token| vec![format!("AUTH {token}\r\n").into()],
    handshake: Vec::new,
    oversized_request: || b"*1\r\n$999999999\r\n".to_vec(),
    malformed_request: b"*1\r\nx\r\n",
    greets_before_tls: false,
};
