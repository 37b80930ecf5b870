use std::future::poll_fn;
use std::sync::mpsc;

use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::either::Either;

use super::frame::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, RST_STREAM, SETTINGS,
    WINDOW_UPDATE, encode,
};

use super::*;
use crate::listen::Settings;
use crate::listen::protocol::HttpConnection;
use crate::listen::rejection::Rejections;
use crate::listen::response_body::{Framing, ResponseBody};

const TICK: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);
const END_REQUEST: u8 = END_HEADERS | END_STREAM;
/// `GET http /`, as indexes into the static table.
const GET: &[u8] = b"\x82\x86\x84";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Parking {
    On,
    Off,
}

struct Server<S: HttpService> {
    connection: HttpConnection<'static, S>,
    state: &'static ConnectionState,
    unread_bodies: mpsc::Receiver<Incoming>,
}

/// Returns a connection whose responses have the request's headers, and a body of the length that the
/// path names. The service responds to `/early` without reading the request's body.
async fn connect(parking: Parking) -> (Server<impl HttpService>, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let accepted = listener.accept().await.unwrap().0;
    client.set_nodelay(true).unwrap();
    accepted.set_nodelay(true).unwrap();
    let state: &Arc<ConnectionState> = Box::leak(Box::default());
    let rejections = Arc::new(Rejections::new(&Settings::for_tests(), 1024));
    let socket = HttpSocket::new(Either::Left(accepted.into()), Arc::clone(state), rejections);
    let (unread, unread_bodies) = mpsc::channel();
    let unread = &*Box::leak(Box::new(unread));
    let echo = service_fn(move |request: Request<Incoming>| async move {
        let (parts, body) = request.into_parts();
        match parts.uri.path() {
            "/early" => unread.send(body).unwrap(),
            _ => drop(body.collect().await.unwrap()),
        }
        let body = vec![7; parts.uri.path()[1..].parse().unwrap_or(0)].into();
        let mut response = Response::new(ResponseBody::new(body, state.clone(), Framing::Http2));
        *response.headers_mut() = parts.headers;
        Ok(response)
    });
    let mut http2 = Builder::new(Executor::SERVER);
    http2.max_header_list_size(64 * 1024).initial_connection_window_size(200_000);
    let builders = Builders {
        http1: hyper::server::conn::http1::Builder::new(),
        http2,
        has_pings: true,
        parks_http2: parking == Parking::On,
    };
    let connection = HttpConnection::new(socket, echo, Box::leak(Box::new(builders)), state);
    (Server { connection, state, unread_bodies }, client)
}

impl<S: HttpService> Server<S> {
    async fn closed(&mut self) -> Result<(), BoxError> {
        poll_fn(|cx| self.connection.poll(Instant::now(), cx)).await
    }

    /// Serves the connection until `client` completes.
    async fn serve<T>(&mut self, client: impl Future<Output = T>) -> T {
        tokio::select! {
            closed = self.closed() => panic!("the connection closed: {closed:?}"),
            output = timeout(TIMEOUT, client) => output.expect("the connection makes progress"),
        }
    }

    /// Reports a tick without I/O, and returns true if the connection is parked after it.
    fn tick(&mut self) -> bool {
        self.connection.tick(TICK);
        assert!(self.closed().now_or_never().is_none());
        self.connection.is_parked()
    }

    async fn park(&mut self) {
        let parked = async {
            while !self.tick() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(TIMEOUT, parked).await.expect("the connection is parked");
    }

    /// Sends frames, and returns the types of the received frames up to `last`, and its payload.
    async fn exchange(
        &mut self,
        client: &mut TcpStream,
        frames: &[Vec<u8>],
        last: u8,
    ) -> (Vec<u8>, Vec<u8>) {
        client.write_all(&frames.concat()).await.unwrap();
        self.serve(async {
            let mut kinds = Vec::new();
            loop {
                let (kind, payload) = read_frame(client).await;
                kinds.push(kind);
                if kind == last {
                    return (kinds, payload);
                }
            }
        })
        .await
    }
}

/// Returns the type and the payload of the next frame.
async fn read_frame(client: &mut TcpStream) -> (u8, Vec<u8>) {
    let mut header = [0; 9];
    client.read_exact(&mut header).await.unwrap();
    let [len_high, len_middle, len_low, kind, ..] = header;
    let mut payload = vec![0; u32::from_be_bytes([0, len_high, len_middle, len_low]) as usize];
    client.read_exact(&mut payload).await.unwrap();
    (kind, payload)
}

/// Returns the header block of a request.
fn get(path: &str) -> Vec<u8> {
    [&[0x82, 0x86, 0x04, path.len() as u8], path.as_bytes()].concat()
}

fn ping() -> Vec<u8> {
    encode(PING, 0, 0, &[0; 8])
}

/// Returns a connection after the exchange of settings, with a client that reads and writes frames.
async fn connect_raw() -> (Server<impl HttpService>, TcpStream) {
    connect_raw_with(Parking::On).await
}

async fn connect_raw_with(parking: Parking) -> (Server<impl HttpService>, TcpStream) {
    let (mut server, mut client) = connect(parking).await;
    let preface = [PREFACE.to_vec(), encode(SETTINGS, 0, 0, &[])];
    server.exchange(&mut client, &preface, WINDOW_UPDATE).await;
    server.exchange(&mut client, &[encode(SETTINGS, ACK, 0, &[]), ping()], PING).await;
    (server, client)
}

#[derive(Clone, Debug)]
struct Exchange {
    headers: Vec<(usize, String)>,
    request_len: usize,
    response_len: usize,
}

impl Exchange {
    fn arbitrary() -> impl Strategy<Value = Self> {
        // Values repeat, so that the client refers to its table. The last kind has long Huffman codes.
        let value = prop_oneof![8 => "[ab]{1,2}", 2 => "[a-z]{1,900}", 1 => "[é<{]{1,1500}"];
        let len = || prop_oneof![Just(0), 0..1000_usize, 0..150_000_usize];
        (vec((0..12_usize, value), 0..12), len(), len()).prop_map(
            |(headers, request_len, response_len)| Self { headers, request_len, response_len },
        )
    }

    async fn check(&self, client: h2::client::SendRequest<Bytes>) {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.headers {
            let name = if *name == 0 { "accept".to_owned() } else { format!("x-{name}") };
            let value = HeaderValue::from_bytes(value.as_bytes()).unwrap();
            headers.append(HeaderName::try_from(name).unwrap(), value);
        }
        let mut request = Request::post(format!("http://test/{}", self.response_len));
        *request.headers_mut().unwrap() = headers.clone();
        let mut client = client.ready().await.unwrap();
        let (response, mut body) = client.send_request(request.body(()).unwrap(), false).unwrap();
        body.send_data(vec![0; self.request_len].into(), true).unwrap();
        let (mut parts, mut body) = response.await.unwrap().into_parts();
        httpdate::parse_http_date(parts.headers.remove("date").unwrap().to_str().unwrap()).unwrap();
        parts.headers.remove("content-length");
        assert_eq!(parts.headers, headers);
        let mut len = 0;
        while let Some(data) = body.data().await.transpose().unwrap() {
            len += data.len();
            body.flow_control().release_capacity(data.len()).unwrap();
        }
        assert_eq!(len, self.response_len);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// h2's client rejects an unknown index and an exceeded window, and stalls if a window is too small.
    #[test]
    fn client_notices_no_parking_between_requests(
        table_bytes in select(&[0, 100, 4096, 65_536][..]),
        connection_window in select(&[65_535, 100_000, 1 << 30][..]),
        stream_window in select(&[1000, 65_535, 1 << 20][..]),
        rounds in vec(vec(Exchange::arbitrary(), 0..4), 1..16),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (mut server, socket) = connect(Parking::On).await;
            let mut client = h2::client::Builder::new();
            client
                .header_table_size(table_bytes)
                .initial_connection_window_size(connection_window)
                .initial_window_size(stream_window);
            let (client, mut connection) = client.handshake(socket).await.unwrap();
            let mut pings = connection.ping_pong().unwrap();
            runtime::spawn("client_connection", connection);
            for round in &rounds {
                let exchanges = round.iter().map(|exchange| exchange.check(client.clone()));
                server.serve(futures_util::future::join_all(exchanges)).await;
                server.serve(pings.ping(h2::Ping::opaque())).await.unwrap();
                server.park().await;
            }
        });
    }
}

proptest! {
    #[test]
    fn session_reads_malformed_frames_in_any_chunks(
        frames in vec((0..10_u8, any::<u8>(), 0..4_u32, vec(any::<u8>(), 0..14)), 0..6),
        chunk_len in 1..30_usize,
    ) {
        let frames = frames.iter().flat_map(|(kind, flags, stream, payload)| encode(*kind, *flags, *stream, payload));
        let input: Vec<_> = PREFACE.iter().copied().chain(frames).collect();
        let [whole, chunked] = [input.len(), chunk_len].map(|len| {
            let mut session = Session::new();
            input.chunks(len).for_each(|chunk| session.record_input(chunk));
            let replay = replay::Replay::of(&session);
            (session.is_idle(), replay.input, replay.next_step, replay.client_window)
        });
        prop_assert_eq!(whole, chunked);
    }
}

#[tokio::test]
async fn parked_connection_keeps_table_and_streams_and_hides_replay() {
    let (mut server, mut client) = connect_raw().await;
    // `x: 1` is added to the table in two frames, with padding and a priority. `x: 2` refers to its name.
    let first = [b"\x02\0\0\0\0\x0f", GET, b"\x40\x01", b"\0\0"].concat();
    let request = [
        encode(HEADERS, END_STREAM | 0x28, 5, &first),
        encode(CONTINUATION, END_HEADERS, 5, b"x\x011\x7e\x012"),
    ];
    let (_, expected) = server.exchange(&mut client, &request, HEADERS).await;
    for stream in [7, 9] {
        server.park().await;
        let request = [
            // Each of these is a connection error on a stream that was never opened.
            encode(RST_STREAM, 0, 3, &[0, 0, 0, 8]),
            encode(WINDOW_UPDATE, 0, 5, &[0, 0, 0, 1]),
            encode(HEADERS, END_REQUEST, stream, &[GET, b"\xbf\xbe"].concat()),
        ];
        let (kinds, block) = server.exchange(&mut client, &request, HEADERS).await;
        assert_eq!(kinds, [HEADERS]);
        // The status and both values of `x` precede the date.
        assert_eq!(block[..10], expected[..10]);
    }
}

#[tokio::test]
async fn response_does_not_refer_to_field_of_replay() {
    let (mut server, mut client) = connect_raw().await;
    server.exchange(&mut client, &[encode(HEADERS, END_REQUEST, 1, GET)], HEADERS).await;
    server.park().await;
    // An empty date, like that of the replay's response.
    let request = [encode(HEADERS, END_REQUEST, 3, &[GET, b"\xa1"].concat())];
    let (_, block) = server.exchange(&mut client, &request, HEADERS).await;
    assert_eq!(block, [0x88, 0x61, 0], "the status, and the date as a literal");
}

#[tokio::test]
async fn response_announces_smallest_table_size_from_before_parking() {
    let (mut server, mut client) = connect_raw().await;
    let sizes = [0, 4096_u16].map(|size| [&[0, 1, 0, 0][..], &size.to_be_bytes()].concat());
    let [empty, restored] = sizes.map(|setting| encode(SETTINGS, 0, 0, &setting));
    server.exchange(&mut client, &[empty, restored, ping()], PING).await;
    server.park().await;
    let request = [encode(HEADERS, END_REQUEST, 1, GET)];
    let (_, block) = server.exchange(&mut client, &request, HEADERS).await;
    assert_eq!(block[..4], [0x20, 0x3f, 0xe1, 0x1f], "the sizes 0 and 4,096");
}

#[tokio::test]
async fn connection_with_open_stream_is_not_parked() {
    let get = |flags, path| encode(HEADERS, flags, 1, &get(path));
    let no_window = encode(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1]);
    let cases = [
        // h2 holds the end of a response for which the client has no window.
        ([no_window, get(END_REQUEST, "/9")], DATA, encode(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 9])),
        // The service still reads a request that it has responded to.
        ([ping(), get(END_HEADERS, "/early")], HEADERS, encode(DATA, END_STREAM, 1, b"end")),
        ([ping(), get(END_HEADERS, "/early")], HEADERS, encode(RST_STREAM, 0, 1, &[0, 0, 0, 8])),
    ];
    for (start, response, end) in cases {
        let (mut server, mut client) = connect_raw().await;
        server.exchange(&mut client, &start, response).await;
        server.exchange(&mut client, &[ping()], PING).await;
        assert!(!server.tick());
        server.exchange(&mut client, &[end, ping()], PING).await;
        server.park().await;
    }
}

#[test]
fn session_is_not_idle_within_frame_or_header_block_or_after_goaway() {
    let cases = [
        (ping()[..3].to_vec(), false),
        (encode(DATA, 0, 1, b"data")[..10].to_vec(), false),
        (encode(HEADERS, 0, 0, &[]), false),
        (encode(SETTINGS, 0, 0, &[]), false),
        (encode(GOAWAY, 0, 0, &[0; 8]), false),
        (encode(DATA, 0, 1, b"data"), true),
    ];
    for (input, is_idle) in cases {
        let mut session = Session::new();
        session.record_input(&[PREFACE, &input].concat());
        assert_eq!(session.is_idle(), is_idle, "{input:?}");
    }
}

#[tokio::test]
async fn connection_is_parked_after_first_response_and_then_once_per_tick() {
    let (mut server, mut client) = connect_raw().await;
    assert!(!server.connection.is_parked(), "the first request is expected");
    for (stream, has_ticked, is_parked) in [(1, false, true), (3, false, false), (5, true, true)] {
        server
            .exchange(&mut client, &[encode(HEADERS, END_HEADERS, stream, GET), ping()], PING)
            .await;
        if has_ticked {
            server.connection.tick(Duration::ZERO);
        }
        server.exchange(&mut client, &[encode(DATA, END_STREAM, stream, &[])], HEADERS).await;
        assert_eq!(server.connection.is_parked(), is_parked, "stream {stream}");
    }
}

#[tokio::test]
async fn frames_in_flight_after_reset_are_ignored() {
    let (mut server, mut client) = connect_raw().await;
    // Repeated pseudo-headers make the server reset the stream.
    server
        .exchange(&mut client, &[encode(HEADERS, END_HEADERS, 1, &GET.repeat(2))], RST_STREAM)
        .await;
    assert!(!server.connection.is_parked());
    let rest = [encode(DATA, 0, 1, b"data"), encode(HEADERS, END_REQUEST, 1, &[]), ping()];
    assert_eq!(server.exchange(&mut client, &rest, PING).await.0, [PING]);
    assert!(server.tick());
}

/// RFC 9113 §5.1. h2 without parking is the reference, and stream 5 is the client's last one.
#[tokio::test]
async fn frame_on_closed_or_server_stream_gets_same_error_with_and_without_parking() {
    const PROTOCOL_ERROR: u8 = 1;
    const STREAM_CLOSED: u8 = 5;
    let cases = [
        (encode(DATA, END_STREAM, 5, b"data"), RST_STREAM, STREAM_CLOSED),
        (encode(DATA, 0, 3, b"data"), RST_STREAM, STREAM_CLOSED),
        (encode(HEADERS, END_REQUEST, 5, GET), GOAWAY, PROTOCOL_ERROR),
        (encode(HEADERS, END_HEADERS, 5, GET), GOAWAY, PROTOCOL_ERROR),
        (encode(HEADERS, END_REQUEST, 3, GET), GOAWAY, PROTOCOL_ERROR),
        (encode(HEADERS, END_REQUEST, 2, GET), GOAWAY, PROTOCOL_ERROR),
        (encode(DATA, 0, 7, b"data"), GOAWAY, PROTOCOL_ERROR),
    ];
    for (frame, expected_kind, expected_code) in cases {
        for parking in [Parking::Off, Parking::On] {
            let (mut server, mut client) = connect_raw_with(parking).await;
            for stream in [3, 5] {
                let request = [encode(HEADERS, END_REQUEST, stream, GET)];
                server.exchange(&mut client, &request, HEADERS).await;
            }
            if parking == Parking::On {
                server.park().await;
            }
            client.write_all(&frame).await.unwrap();
            // A connection error ends the server's future, so the client reads beside it.
            let serve = server.closed().then(|_| std::future::pending());
            let (kind, payload) = tokio::select! {
                received = timeout(TIMEOUT, read_frame(&mut client)) => received.unwrap(),
                never = serve => never,
            };
            assert_eq!(kind, expected_kind, "{parking:?}: {frame:?}");
            // Both payloads end with the error code.
            assert_eq!(payload.last(), Some(&expected_code), "{parking:?}: {frame:?}");
        }
    }
}

#[tokio::test]
async fn connection_is_never_parked_if_parking_is_off() {
    let (mut server, mut client) = connect_raw_with(Parking::Off).await;
    for stream in [1, 3] {
        server.exchange(&mut client, &[encode(HEADERS, END_REQUEST, stream, GET)], HEADERS).await;
        server.exchange(&mut client, &[ping()], PING).await;
        assert!(!server.tick());
    }
    server.connection.close();
    let (kinds, _) = server.exchange(&mut client, &[], PING).await;
    assert_eq!(kinds, [GOAWAY, PING]);
}

#[tokio::test]
async fn request_body_stays_readable_after_parking() {
    let (mut server, mut client) = connect_raw().await;
    let request =
        [encode(HEADERS, END_HEADERS, 1, &get("/early")), encode(DATA, END_STREAM, 1, b"body")];
    server.exchange(&mut client, &request, HEADERS).await;
    server.park().await;
    let body = server.unread_bodies.try_recv().unwrap();
    assert_eq!(body.collect().await.unwrap().to_bytes(), "body");
}

#[tokio::test]
async fn parked_connection_closes_with_goaway_for_last_stream() {
    let (mut server, mut client) = connect_raw().await;
    server.exchange(&mut client, &[encode(HEADERS, END_REQUEST, 5, GET)], HEADERS).await;
    server.park().await;
    server.connection.close();
    let (kinds, payload) = server.exchange(&mut client, &[], PING).await;
    assert_eq!(kinds, [GOAWAY, PING]);
    client.write_all(&encode(PING, ACK, 0, &payload)).await.unwrap();
    server.closed().await.unwrap();
    let mut last = Vec::new();
    client.read_to_end(&mut last).await.unwrap();
    assert_eq!(last, encode(GOAWAY, 0, 0, &[0, 0, 0, 5, 0, 0, 0, 0]));
}

#[tokio::test]
async fn parked_connection_ends_when_client_closes() {
    let (mut server, client) = connect_raw().await;
    server.park().await;
    drop(client);
    timeout(TIMEOUT, server.closed()).await.unwrap().unwrap();
}

#[tokio::test]
async fn parked_connection_sends_pings_and_fails_without_response() {
    let (mut server, mut client) = connect_raw().await;
    server.park().await;
    server.connection.tick(PING_INTERVAL);
    let (_, payload) = server.exchange(&mut client, &[], PING).await;
    client.write_all(&encode(PING, ACK, 0, &payload)).await.unwrap();
    // The server has read the response when it records I/O for it.
    let state = server.state;
    state.take_has_io();
    server
        .serve(async {
            while !state.take_has_io() {
                sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
    assert!(server.connection.is_parked());
    server.connection.tick(PING_INTERVAL);
    server.exchange(&mut client, &[], PING).await;
    server.connection.tick(PING_INTERVAL);
    assert_eq!(server.closed().await.unwrap_err().to_string(), "timed out");
}
