//! The client for one participant in a comparison: this node, or a peer over a connection.

use std::io;
use std::time::Duration;

use basic_os::causes::with_causes;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::super::handshake::{self, SUPPORTED};
use super::super::incoming::{Greeting, invalid, read_body, read_length};
use super::super::{Connector, Peer, Stream};
use super::responder::Responder;
use crate::codec::{self, FRAME_BYTES_MAX, Lane};
use crate::verify::{Answer, Request};

/// The timeout for connecting and for each request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How requests reach a node.
pub(super) enum Client {
    Own(Responder),
    Connection(Box<dyn Stream>),
}

/// Connects to a peer for a comparison.
pub(super) async fn connect(
    connector: &dyn Connector,
    greeting: &Greeting,
    peer: &Peer,
) -> Result<Client, String> {
    let connected = timeout(RESPONSE_TIMEOUT, greet(connector, greeting, peer)).await;
    match connected {
        Ok(Ok(stream)) => Ok(Client::Connection(stream)),
        Ok(Err(error)) => Err(with_causes(&error)),
        Err(_) => Err("it does not respond".to_owned()),
    }
}

async fn greet(
    connector: &dyn Connector,
    greeting: &Greeting,
    peer: &Peer,
) -> io::Result<Box<dyn Stream>> {
    handshake::connect(connector, greeting, peer, Lane::Verify, SUPPORTED).await
}

impl Client {
    /// Sends a request and awaits the response. An error is a clause for a message about the node.
    pub(super) async fn request(&mut self, request: &Request) -> Result<Answer, String> {
        let response = match self {
            Self::Own(responder) => responder.respond(request.clone()).await,
            Self::Connection(stream) => {
                match timeout(RESPONSE_TIMEOUT, round_trip(stream, request)).await {
                    Ok(Ok(response)) => response,
                    Ok(Err(error)) => return Err(with_causes(&error)),
                    Err(_) => return Err("it does not respond".to_owned()),
                }
            }
        };
        match response {
            Answer::Failed(reason) => Err(reason),
            Answer::Busy => Err(
                "it has reached its limit of concurrent comparisons; try again when they are done"
                    .to_owned(),
            ),
            response => Ok(response),
        }
    }
}

async fn round_trip(stream: &mut Box<dyn Stream>, request: &Request) -> io::Result<Answer> {
    stream.write_all(&codec::encode_request(request)).await?;
    stream.flush().await?;
    let length = read_length(stream, FRAME_BYTES_MAX).await?;
    let length = length.ok_or_else(|| io::Error::other("it disconnected"))?;
    let frame = read_body(stream, length).await?;
    codec::decode_answer(&frame).map_err(invalid)
}
