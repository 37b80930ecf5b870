//! A server-side TLS stream that holds no buffers while it is idle.
//!
//! tokio-rustls uses rustls's buffered API, which keeps a read buffer of 4 KiB for each connection, or
//! 40 MiB for 10,000. This stream drives the unbuffered API, and frees each buffer when it is empty.
//! rustls still parses, verifies and encrypts every record.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use rustls::pki_types::CertificateDer;
use rustls::server::{Acceptor, ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{NamedGroup, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;

/// The largest plaintext of a record (RFC 8446 §5.1).
const RECORD_BYTES: usize = 16 * 1024;

/// An upper bound on the header, nonce and tag that rustls adds to a record.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// The size of a read from the socket.
const READ_BYTES: usize = 32 * 1024;

/// The size of a read that fits the `ClientHello` of common clients.
const CLIENT_HELLO_BYTES: usize = 4 * 1024;

/// Maximum bytes of the records that an incomplete handshake message is split into.
const MAX_INCOMPLETE_BYTES: usize = 64 * 1024;

/// Maximum plaintext that one write accepts.
const MAX_WRITE_BYTES: usize = 64 * 1024;

/// Maximum size of a write whose slices share a record. Above it, the copy costs more than a record.
const MAX_JOINED_BYTES: usize = 4 * 1024;

pub(super) struct TlsStream {
    socket: TcpStream,
    connection: UnbufferedServerConnection,
    /// Received records that rustls has not consumed.
    incoming: Vec<u8>,
    /// Decrypted data that the caller has not read.
    plaintext: BytesMut,
    /// Records that the socket has not accepted.
    outgoing: Vec<u8>,
    has_peer_closed: bool,
    /// The first protocol error. rustls must not process records after it.
    error: Option<Box<rustls::Error>>,
}

/// The content of the records to send.
#[derive(Clone, Copy)]
enum Output<'a> {
    Data(&'a [u8]),
    CloseNotify,
}

impl TlsStream {
    /// Performs the handshake. The error of a failed one contains the [`rustls::Error`].
    ///
    /// `config` gets the key exchange groups that the client offers.
    pub(super) async fn accept(
        mut socket: TcpStream,
        config: impl FnOnce(&[NamedGroup]) -> Arc<ServerConfig>,
    ) -> io::Result<Self> {
        let mut incoming = Vec::new();
        let config = config(&read_offered_groups(&mut socket, &mut incoming).await?);
        let mut stream = Self {
            socket,
            connection: UnbufferedServerConnection::new(config).map_err(invalid_data)?,
            incoming,
            plaintext: BytesMut::new(),
            outgoing: Vec::new(),
            has_peer_closed: false,
            error: None,
        };
        stream.process_incoming();
        stream.check_error()?;
        stream.flush().await?;
        while stream.connection.is_handshaking() {
            if stream.has_peer_closed {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            poll_fn(|cx| stream.poll_receive(cx)).await?;
            stream.check_error()?;
            stream.flush().await?;
        }
        Ok(stream)
    }

    pub(super) const fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Returns the client's verified certificate chain, or nothing without mTLS.
    pub(super) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    fn check_error(&self) -> io::Result<()> {
        self.error.as_deref().cloned().map_or(Ok(()), |error| Err(invalid_data(error)))
    }

    /// Reads from the socket once and processes the complete records.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.incoming.len() >= MAX_INCOMPLETE_BYTES {
            return Poll::Ready(Err(invalid_data("the TLS handshake message is too large")));
        }
        ready!(self.socket.poll_read_ready(cx))?;
        self.incoming.reserve(READ_BYTES);
        let read = poll_read_buf(Pin::new(&mut self.socket), cx, &mut self.incoming);
        if matches!(read, Poll::Ready(Ok(1..))) {
            self.process_incoming();
        } else {
            self.incoming.shrink_to_fit();
        }
        Poll::Ready(if ready!(read)? == 0 { Err(truncated()) } else { Ok(()) })
    }

    /// Processes the complete records, and starts to send the reply or the alert that they cause.
    fn process_incoming(&mut self) {
        if let Err(error) = self.process(None) {
            self.fail(error);
        }
        self.incoming.shrink_to_fit();
        // A reader must not wait for the socket to be writable, because it would replace the waker of a
        // writer in another task. The next flush sends the rest.
        if !self.outgoing.is_empty()
            && let Ok(written) = self.socket.try_write(&self.outgoing)
        {
            self.outgoing = self.outgoing.split_off(written);
        }
    }

    /// Passes the incoming records to rustls until it needs more, and then encrypts `output`.
    fn process(&mut self, output: Option<Output<'_>>) -> Result<(), rustls::Error> {
        let mut consumed = 0;
        loop {
            let UnbufferedStatus { discard, state } =
                self.connection.process_tls_records(&mut self.incoming[consumed..]);
            consumed += discard;
            match state? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record().transpose()? {
                        consumed += record.discard;
                        self.plaintext.extend_from_slice(record.payload);
                    }
                }
                ConnectionState::EncodeTlsData(record) => encode(record, &mut self.outgoing),
                ConnectionState::TransmitTlsData(records) => records.done(),
                ConnectionState::PeerClosed => self.has_peer_closed = true,
                ConnectionState::WriteTraffic(traffic) => {
                    if let Some(output) = output {
                        encrypt(traffic, output, &mut self.outgoing)?;
                    }
                    break;
                }
                ConnectionState::BlockedHandshake | ConnectionState::Closed
                    if !matches!(output, Some(Output::Data(_))) =>
                {
                    break;
                }
                other => return Err(rustls::Error::General(format!("unexpected state {other:?}"))),
            }
        }
        self.incoming.drain(..consumed);
        Ok(())
    }

    /// Records a protocol error, and queues the alert that reports it to the client.
    fn fail(&mut self, error: rustls::Error) {
        self.error = Some(Box::new(error));
        self.incoming = Vec::new();
        while self.connection.wants_write()
            && let Ok(ConnectionState::EncodeTlsData(alert)) =
                self.connection.process_tls_records(&mut []).state
        {
            encode(alert, &mut self.outgoing);
        }
    }

    fn queue(&mut self, output: Output<'_>) -> io::Result<()> {
        self.check_error()?;
        if let Err(error) = self.process(Some(output)) {
            self.fail(error);
        }
        self.check_error()
    }
}

/// Reads the `ClientHello` into `incoming`, and returns its key exchange groups.
///
/// An invalid or oversized message has no groups. The handshake then reports its fault.
async fn read_offered_groups(
    socket: &mut TcpStream,
    incoming: &mut Vec<u8>,
) -> io::Result<Vec<NamedGroup>> {
    // The box keeps the acceptor out of the connection's task, which outlives the handshake.
    let mut acceptor = Box::<Acceptor>::default();
    while incoming.len() < MAX_INCOMPLETE_BYTES {
        let start = incoming.len();
        incoming.reserve_exact(CLIENT_HELLO_BYTES);
        if socket.read_buf(incoming).await? == 0 {
            return Err(truncated());
        }
        let mut unread = &incoming[start..];
        while !unread.is_empty() {
            let Ok(1..) = acceptor.read_tls(&mut unread) else { return Ok(Vec::new()) };
            let Ok(accepted) = acceptor.accept() else { return Ok(Vec::new()) };
            if let Some(accepted) = accepted {
                return Ok(accepted.client_hello().named_groups().unwrap_or_default().to_vec());
            }
        }
    }
    Ok(Vec::new())
}

fn encode(mut record: EncodeTlsData<'_, ServerConnectionData>, outgoing: &mut Vec<u8>) {
    let start = outgoing.len();
    while let Err(EncodeError::InsufficientSize(size)) = record.encode(&mut outgoing[start..]) {
        outgoing.resize(start + size.required_size, 0);
    }
}

fn encrypt(
    mut traffic: WriteTraffic<'_, ServerConnectionData>,
    output: Output<'_>,
    outgoing: &mut Vec<u8>,
) -> Result<(), rustls::Error> {
    let start = outgoing.len();
    let mut size = match output {
        Output::Data(data) => encrypted_len(data.len()),
        Output::CloseNotify => RECORD_OVERHEAD_BYTES,
    };
    loop {
        outgoing.resize(start + size, 0);
        let encrypted = match output {
            Output::Data(data) => traffic.encrypt(data, &mut outgoing[start..]),
            Output::CloseNotify => traffic.queue_close_notify(&mut outgoing[start..]),
        };
        outgoing.truncate(start + encrypted.as_ref().unwrap_or(&0));
        match encrypted {
            Ok(_) => return Ok(()),
            // A key update precedes the data.
            Err(EncryptError::InsufficientSize(error)) => size = error.required_size,
            Err(EncryptError::EncryptExhausted) => return Err(rustls::Error::EncryptError),
        }
    }
}

/// Returns an upper bound on the size of the records for `len` bytes of data.
const fn encrypted_len(len: usize) -> usize {
    len + len.div_ceil(RECORD_BYTES) * RECORD_OVERHEAD_BYTES
}

/// The error for input that an attacker could have truncated (RFC 8446 §6.1).
fn truncated() -> io::Error {
    let message = "the client closed the connection without a TLS close_notify";
    io::Error::new(io::ErrorKind::UnexpectedEof, message)
}

fn invalid_data(error: impl Into<tower::BoxError>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.plaintext.is_empty() && !self.has_peer_closed {
            self.check_error()?;
            ready!(self.poll_receive(cx))?;
        }
        let len = self.plaintext.len().min(buffer.remaining());
        buffer.put_slice(&self.plaintext[..len]);
        if len == self.plaintext.len() {
            self.plaintext = BytesMut::new()
        } else {
            self.plaintext.advance(len)
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(cx))?;
        let len = slices.iter().map(|slice| slice.len()).sum::<usize>().min(MAX_WRITE_BYTES);
        if slices.len() > 1 && len <= MAX_JOINED_BYTES {
            let mut joined = Vec::with_capacity(len);
            for slice in slices {
                joined.extend_from_slice(slice);
            }
            self.queue(Output::Data(&joined))?;
        } else {
            self.outgoing.reserve(encrypted_len(len) + slices.len() * RECORD_OVERHEAD_BYTES);
            let mut remaining = len;
            for slice in slices {
                let data = &slice[..slice.len().min(remaining)];
                self.queue(Output::Data(data))?;
                remaining -= data.len();
            }
        }
        // The data is accepted even if the socket is full. The next write or flush sends the rest.
        let _ = self.poll_flush(cx)?;
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, outgoing, .. } = self.get_mut();
        while !outgoing.is_empty() {
            match ready!(Pin::new(&mut *socket).poll_write(cx, outgoing))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => *outgoing = outgoing.split_off(written),
            }
        }
        outgoing.shrink_to_fit();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // rustls sends at most one `close_notify`, and an alert has replaced it after an error.
        if self.error.is_none() {
            self.queue(Output::CloseNotify)?;
        }
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
