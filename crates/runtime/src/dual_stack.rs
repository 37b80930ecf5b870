//! Binding of sockets whose port may be listed for both IPv4 and IPv6.
//!
//! A socket on `[::]` also takes its port for IPv4. It is restricted to IPv6 only if the node has an
//! IPv4 address with the same port, which could otherwise not be bound.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, UdpSocket};

const BACKLOG: i32 = 1024;

/// Listens on `address`, and leaves IPv4 to any of `others` that has the same port.
pub async fn bind_tcp(address: SocketAddr, others: &[SocketAddr]) -> io::Result<TcpListener> {
    if !is_ipv6_only(address, others) {
        return TcpListener::bind(address).await;
    }
    let socket = ipv6_only_socket(Type::STREAM)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Like [`bind_tcp`], for UDP.
pub async fn bind_udp(address: SocketAddr, others: &[SocketAddr]) -> io::Result<UdpSocket> {
    if !is_ipv6_only(address, others) {
        return UdpSocket::bind(address).await;
    }
    let socket = ipv6_only_socket(Type::DGRAM)?;
    socket.bind(&address.into())?;
    UdpSocket::from_std(socket.into())
}

fn is_ipv6_only(address: SocketAddr, others: &[SocketAddr]) -> bool {
    let shares_port =
        |other: &SocketAddr| other.ip().to_canonical().is_ipv4() && other.port() == address.port();
    address.ip() == Ipv6Addr::UNSPECIFIED && address.port() != 0 && others.iter().any(shares_port)
}

fn ipv6_only_socket(kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, kind, None)?;
    socket.set_only_v6(true)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
