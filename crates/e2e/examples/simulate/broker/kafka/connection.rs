//! A connection on which concurrent calls pipeline their requests.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;

use kafka::protocol::{Request, Response};
use runtime::net::TcpStream;
use tokio::sync::oneshot;

pub(super) struct Connection {
    stream: TcpStream,
    correlation_id: Cell<i32>,
    /// Resolves when the latest call has read its response. A call that fails or is dropped thus fails
    /// all later ones.
    last_call: RefCell<Option<oneshot::Receiver<()>>>,
}

impl Connection {
    pub(super) async fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        Ok(Self { stream, correlation_id: Cell::new(0), last_call: RefCell::new(None) })
    }

    pub(super) async fn call(&self, request: &Request, version: i16) -> io::Result<Response> {
        let (done, receiver) = oneshot::channel();
        let previous_call = self.last_call.replace(Some(receiver));
        let correlation_id = self.correlation_id.replace(self.correlation_id.get() + 1);
        let frame =
            request.encode(&request.header(version).correlation_id(correlation_id)).concat();
        // The requests in flight are far smaller than the socket's buffer.
        if self.stream.try_write(&frame)? < frame.len() {
            return Err(io::ErrorKind::WriteZero.into());
        }
        if let Some(previous_call) = previous_call {
            previous_call.await.map_err(io::Error::other)?;
        }
        let mut len = [0; 4];
        self.read_exact(&mut len).await?;
        let mut frame = vec![0; u32::from_be_bytes(len) as usize];
        self.read_exact(&mut frame).await?;
        let (header, response) = Response::decode(&frame.into(), request.api(), version).unwrap();
        assert_eq!(header.correlation_id, correlation_id, "responses follow the order of requests");
        // No later call may be waiting.
        let _ = done.send(());
        Ok(response)
    }

    async fn read_exact(&self, mut buffer: &mut [u8]) -> io::Result<()> {
        while !buffer.is_empty() {
            poll_fn(|cx| self.stream.poll_read_ready(cx)).await?;
            match self.stream.try_read(buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                len => buffer = &mut buffer[len..],
            }
        }
        Ok(())
    }
}
