//! Presents Unix sockets as the TCP sockets that the data plane uses.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdUnixStream;

use tokio::net::{TcpStream, UnixStream};

/// Creates a socket pair whose first end is wrapped as a `TcpStream`.
pub(super) fn pair() -> io::Result<(TcpStream, UnixStream)> {
    let (near, far) = StdUnixStream::pair()?;
    near.set_nonblocking(true)?;
    far.set_nonblocking(true)?;
    Ok((as_tcp(near)?, UnixStream::from_std(far)?))
}

/// Wraps a Unix socket as a `TcpStream`. TCP-specific operations must not be used on it.
pub(super) fn as_tcp(stream: StdUnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(std::net::TcpStream::from(OwnedFd::from(stream)))
}
