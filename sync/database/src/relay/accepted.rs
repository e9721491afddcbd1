//! A client that one of a relay's listeners has accepted.

use std::io;
use std::net::IpAddr;

use basic_database_types::Stream;
use futures_util::stream::BoxStream;
use tokio::net::UnixStream;

pub(super) type Accepted = BoxStream<'static, io::Result<Client>>;

pub struct Client {
    pub stream: Box<dyn Stream>,
    pub is_on_socket: bool,
    /// The user of a client on a socket, if the kernel has named it.
    pub user: Option<u32>,
    /// The client's address, unless that is a loopback address.
    pub outside: Option<IpAddr>,
}

impl Client {
    pub(super) fn on_socket(stream: UnixStream) -> Self {
        Self {
            user: stream.peer_cred().ok().map(|it| it.uid()),
            stream: Box::new(stream),
            is_on_socket: true,
            outside: None,
        }
    }
}
