//! Adapts the endpoint to chitchat's transport interface.
//!
//! chitchat opens a socket on the transport to send and receive messages. A request (SYN) is
//! addressed to whichever node listens at the address. Only responses (SYN-ACK, ACK) carry state.
//! They name the requester, so they cannot be replayed to another node, and are encrypted with a
//! key that it has. chitchat sees the sender's authenticated advertised address, regardless of how
//! the message arrived. Neither direction ever fails: see [`Endpoint`].

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Serializable};
use tracing::debug;

use super::endpoint::{Destination, Endpoint};
use super::sealed::FrameKind;
use super::validation::Sender;

/// Opens sockets for chitchat, all backed by the same endpoint.
pub(crate) struct GossipTransport(pub(crate) Arc<Endpoint>);

#[async_trait]
impl Transport for GossipTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(GossipSocket {
            endpoint: Arc::clone(&self.0),
            buffer: vec![0; DATAGRAM_BUFFER_LEN],
            requester: None,
        }))
    }
}

struct GossipSocket {
    endpoint: Arc<Endpoint>,
    buffer: Vec<u8>,
    /// The sender of the message that chitchat is processing. chitchat responds to one message
    /// before it receives the next.
    requester: Option<Sender>,
}

/// Large enough for any UDP datagram.
const DATAGRAM_BUFFER_LEN: usize = 65_536;

#[async_trait]
impl Socket for GossipSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let destination = match (&message, &self.requester) {
            (ChitchatMessage::Syn { .. }, _) => self.endpoint.destination_at(to),
            (_, Some(requester)) if requester.address == to => {
                Destination::reply_destination(requester)
            }
            (_, _) => {
                debug!(%to, "dropped a response that has no matching request");
                return Ok(());
            }
        };
        let body = message.serialize_to_vec();
        self.endpoint
            .send(&destination, FrameKind::Gossip, &body)
            .await;
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let accepted = self.endpoint.receive(&mut self.buffer).await;
        let from = accepted.sender.address;
        self.requester = Some(accepted.sender);
        Ok((from, accepted.message))
    }
}
