//! Presents Unix sockets as the TCP sockets that the data plane uses.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdUnixStream;

use tokio::net::{TcpStream, UnixStream};

/// Both ends of a bridge: the one that passes for a socket of TCP, and the other.
pub(super) fn pair() -> io::Result<(TcpStream, UnixStream)> {
    let (near, far) = StdUnixStream::pair()?;
    near.set_nonblocking(true)?;
    far.set_nonblocking(true)?;
    Ok((as_tcp(near)?, UnixStream::from_std(far)?))
}

/// The same socket under another name. What only TCP knows must not be asked of it.
pub(super) fn as_tcp(stream: StdUnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(std::net::TcpStream::from(OwnedFd::from(stream)))
}
