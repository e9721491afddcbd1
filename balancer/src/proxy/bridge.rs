//! Adapts other connections to the TCP sockets that the data plane uses.
//!
//! A socket of another family, or any stream, becomes a socket that is read, written and closed
//! like TCP. For a stream, a worker task copies bytes until both directions end or reading from the
//! stream fails. This adds two system calls per transfer and costs unbridged connections nothing.
//! Creating the sockets can fail.

use std::cell::Cell;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::target::Stream;

/// What is carried at once, in each direction: as much as a record of TLS holds.
const CHUNK: usize = 16 * 1024;
/// How long a server may take for the rest, once its connection is given up.
const FAREWELL: Duration = Duration::from_secs(5);

/// What is known of a stream behind a bridge.
#[derive(Debug)]
pub(super) struct Bridge {
    is_broken: Rc<Cell<bool>>,
    /// Dropped with this, by which the task learns that the connection is given up.
    _owner: oneshot::Sender<()>,
}

impl Bridge {
    /// Whether the end that was read was none: the bridge's socket closes in the same way, whether the
    /// stream has ended or broken.
    pub(super) fn is_broken(&self) -> bool {
        self.is_broken.get()
    }
}

/// A socket for `stream`. Must be called on a worker's runtime.
pub(super) fn open(stream: Box<dyn Stream>) -> io::Result<(TcpStream, Bridge)> {
    let (near, far) = pair()?;
    let (owner, given_up) = oneshot::channel();
    let bridge = Bridge {
        is_broken: Rc::default(),
        _owner: owner,
    };
    let is_broken = Rc::clone(&bridge.is_broken);
    tokio::task::spawn_local(async move {
        let (from_near, to_near) = split(far);
        let (from_stream, to_stream) = split(stream);
        let requests = async {
            carry_requests(from_near, to_stream).await;
            Ok(())
        };
        let answers = async {
            let carried = carry_answers(from_stream, to_near, &is_broken).await;
            carried.map_err(drop)
        };
        let leaving = async {
            let _ = given_up.await;
            sleep(FAREWELL).await;
        };
        tokio::select! {
            // One that has broken is over, whatever is still under way to it.
            _ = async { tokio::try_join!(requests, answers) } => {}
            // Otherwise a server that hangs would keep its connections for ever.
            () = leaving => {}
        }
    });
    Ok((near, bridge))
}

/// A server that takes no more of a request may have answered it. What still comes is then let go, so that the
/// answer arrives.
async fn carry_requests(mut near: impl AsyncRead + Unpin, mut stream: impl AsyncWrite + Unpin) {
    let mut buffer = vec![0; CHUNK];
    let mut is_taken = true;
    while let Ok(length @ 1..) = near.read(&mut buffer).await {
        let passing = async {
            stream.write_all(&buffer[..length]).await?;
            stream.flush().await
        };
        is_taken = is_taken && passing.await.is_ok();
    }
    // A server that has closed already needs no end.
    let _ = stream.shutdown().await;
}

async fn carry_answers(
    mut stream: impl AsyncRead + Unpin,
    mut near: impl AsyncWrite + Unpin,
    is_broken: &Cell<bool>,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK];
    loop {
        let length = stream.read(&mut buffer).await;
        // Before the near end is told, which is when somebody asks.
        is_broken.set(length.is_err());
        match length? {
            0 => return near.shutdown().await,
            length => near.write_all(&buffer[..length]).await?,
        }
    }
}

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
