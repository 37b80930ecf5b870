//! The socket of a connection, split so that it can read and write at the same time.

use runtime::net::TcpStream;
use tokio::io::{ReadHalf, WriteHalf};
use tokio_util::either::Either;

use crate::raw_handler::RawStream;

/// A plain socket, which a TLS handshake may still take, or any other stream.
pub(super) type Socket = Either<TcpStream, Box<dyn RawStream>>;

pub(super) type ReadSocket = ReadHalf<Socket>;
pub(super) type WriteSocket = WriteHalf<Socket>;

/// Puts `socket` in the place of two halves, and returns the socket that they belonged to.
pub(super) fn replace(read: &mut ReadSocket, write: &mut WriteSocket, socket: Socket) -> Socket {
    let (new_read, new_write) = tokio::io::split(socket);
    let old_read = std::mem::replace(read, new_read);
    let old_write = std::mem::replace(write, new_write);
    old_read.unsplit(old_write)
}

/// Returns a socket that has no input and discards its output.
pub(super) fn closed() -> Socket {
    Either::Right(Box::new(tokio::io::empty()))
}
