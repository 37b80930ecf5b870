use futures_util::FutureExt as _;
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, ClientConfig, RootCertStore, SupportedProtocolVersion};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;

use super::*;
use crate::listen::key_exchange::ServerConfigs;

type Client = tokio_rustls::client::TlsStream<TcpStream>;

const VERSIONS: [&SupportedProtocolVersion; 2] = [&TLS12, &TLS13];

/// Returns the configurations of a server that offers `h2`, and of a client that trusts it.
fn configs(version: &'static SupportedProtocolVersion) -> (Arc<ServerConfigs>, ClientConfig) {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let server = ServerConfigs::new(tls_provider::ring(), |provider| {
        let key = identity.signing_key.serialize_der().try_into().unwrap();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key)?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        Ok::<_, rustls::Error>(server)
    });
    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone()).unwrap();
    let provider = Arc::new(tls_provider::ring());
    let client = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]);
    (Arc::new(server.unwrap()), client.unwrap().with_root_certificates(roots).with_no_client_auth())
}

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (listener.accept().await.unwrap().0, client)
}

async fn handshake(
    (server, client): (Arc<ServerConfigs>, ClientConfig),
) -> (io::Result<TlsStream>, io::Result<Client>) {
    let (accepted, connected) = sockets().await;
    let name = "localhost".try_into().unwrap();
    let connector = TlsConnector::from(Arc::new(client));
    tokio::join!(
        TlsStream::accept(accepted, |groups| server.select(groups)),
        connector.connect(name, connected)
    )
}

async fn connect(version: &'static SupportedProtocolVersion) -> (TlsStream, Client) {
    let (server, client) = handshake(configs(version)).await;
    (server.unwrap(), client.unwrap())
}

/// Sends `data` in two slices, and checks that it arrives.
async fn transfer(
    from: &mut (impl AsyncWrite + Unpin),
    to: &mut (impl AsyncRead + Unpin),
    data: &[u8],
) {
    let send = async {
        let (head, body) = data.split_at(data.len() / 3);
        from.write_all_buf(&mut bytes::Buf::chain(head, body)).await.unwrap();
        from.flush().await.unwrap();
    };
    let mut received = vec![0; data.len()];
    let ((), read) = tokio::join!(send, to.read_exact(&mut received));
    read.unwrap();
    assert!(received == data, "{} bytes were changed", data.len());
}

fn protocol_error(error: &io::Error) -> &rustls::Error {
    error.get_ref().and_then(|cause| cause.downcast_ref()).expect("a TLS error")
}

#[tokio::test]
async fn idle_stream_holds_no_buffers_after_transfers_of_any_size() {
    // The largest size exceeds the socket's buffers, so that writes block.
    let data: Vec<_> = (0..8_000_000_u32).map(|n| (n % 251) as u8).collect();
    for version in VERSIONS {
        let (mut server, mut client) = connect(version).await;
        for len in
            [1, MAX_JOINED_BYTES, RECORD_BYTES, RECORD_BYTES + 1, MAX_WRITE_BYTES + 1, data.len()]
        {
            transfer(&mut client, &mut server, &data[..len]).await;
            transfer(&mut server, &mut client, &data[..len]).await;
            assert!(server.read_u8().now_or_never().is_none());
            let plaintext = Vec::from(std::mem::take(&mut server.plaintext));
            let held =
                [server.incoming.capacity(), plaintext.capacity(), server.outgoing.capacity()];
            assert_eq!(held, [0; 3], "{version:?}, {len} bytes");
        }
    }
}

#[tokio::test]
async fn fragmented_handshake_and_resumption_succeed() {
    for version in VERSIONS {
        let (server, mut client) = configs(version);
        client.max_fragment_size = Some(32);
        for kind in [rustls::HandshakeKind::Full, rustls::HandshakeKind::Resumed] {
            let (server, client) = handshake((Arc::clone(&server), client.clone())).await;
            let mut server = server.unwrap();
            let mut client = client.unwrap();
            transfer(&mut client, &mut server, &[7; 1000]).await;
            transfer(&mut server, &mut client, b"response").await;
            assert_eq!(client.get_ref().1.handshake_kind(), Some(kind));
        }
    }
}

#[tokio::test]
async fn write_between_parts_of_record_loses_no_input() {
    let (mut server, mut client) = connect(&TLS13).await;
    let (socket, connection) = client.get_mut();
    let mut record = Vec::new();
    io::Write::write_all(&mut connection.writer(), b"!").unwrap();
    connection.write_tls(&mut record).unwrap();
    let (last, start) = record.split_last().unwrap();
    socket.write_all(start).await.unwrap();
    poll_fn(|cx| server.poll_receive(cx)).await.unwrap();
    transfer(&mut server, &mut client, b"response").await;
    client.get_mut().0.write_u8(*last).await.unwrap();
    assert_eq!(server.read_u8().await.unwrap(), b'!');
}

#[tokio::test]
async fn key_update_keeps_both_directions_working() {
    let (mut server, mut client) = connect(&TLS13).await;
    for _ in 0..3 {
        client.get_mut().1.refresh_traffic_keys().unwrap();
        transfer(&mut client, &mut server, b"request").await;
        transfer(&mut server, &mut client, b"response").await;
    }
}

#[tokio::test]
async fn close_notify_ends_only_its_direction() {
    for version in VERSIONS {
        let (mut server, mut client) = connect(version).await;
        let mut received = String::new();
        client.write_all(b"request").await.unwrap();
        client.shutdown().await.unwrap();
        server.read_to_string(&mut received).await.unwrap();
        server.write_all(b", response").await.unwrap();
        server.shutdown().await.unwrap();
        client.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "request, response");
    }
}

#[tokio::test]
async fn close_without_close_notify_is_error() {
    let (mut server, mut client) = connect(&TLS13).await;
    client.get_mut().0.shutdown().await.unwrap();
    assert_eq!(server.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

#[tokio::test]
async fn corrupt_record_sends_alert_and_fails_every_later_call() {
    for version in VERSIONS {
        let (mut server, mut client) = connect(version).await;
        client.write_all(b"!").await.unwrap();
        let corrupt = [&[23, 3, 3, 0, 40][..], &[0; 40]].concat();
        client.get_mut().0.write_all(&corrupt).await.unwrap();
        client.write_all(b"valid record").await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), b'!');
        for result in [server.read(&mut [0]).await, server.read(&mut [0]).await] {
            assert_eq!(protocol_error(&result.unwrap_err()), &rustls::Error::DecryptError);
        }
        assert!(server.write(b"response").await.is_err());
        let alert = rustls::Error::AlertReceived(AlertDescription::BadRecordMac);
        assert_eq!(protocol_error(&client.read_u8().await.unwrap_err()), &alert);
    }
}

#[tokio::test]
async fn failed_handshake_sends_alert() {
    let (server, mut client) = configs(&TLS13);
    client.alpn_protocols = vec![b"spdy".to_vec()];
    let (server, client) = handshake((server, client)).await;
    assert_eq!(protocol_error(&server.err().unwrap()), &rustls::Error::NoApplicationProtocol);
    let alert = rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol);
    assert_eq!(protocol_error(&client.unwrap_err()), &alert);
}

#[tokio::test]
async fn handshake_message_in_too_many_records_is_rejected() {
    let (accepted, mut client) = sockets().await;
    // A ClientHello of 60 KiB, in records of one byte.
    let message = [1, 0, 0xf0, 0].into_iter().chain([0; 20_000]);
    let records: Vec<_> = message.flat_map(|byte| [22, 3, 1, 0, 1, byte]).collect();
    let (server, _) = tokio::join!(
        TlsStream::accept(accepted, |groups| configs(&TLS13).0.select(groups)),
        client.write_all(&records)
    );
    assert_eq!(server.err().unwrap().to_string(), "the TLS handshake message is too large");
}
