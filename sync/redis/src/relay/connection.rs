//! The task of one client of this node's relay: it drives a [`Conversation`], and replaces its server.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use basic_database::relay::clients::{Server, Upstream, reach};
use basic_database_types::Stream;
use tokio::io::{AsyncWrite as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::buffers::{BUFFERED_MAX, Outbox, poll_fill};
use super::conversation::Conversation;
use super::held::Held;
use crate::Redis;
use crate::view::handover::{Role, Stage};

pub(super) struct Connection {
    redis: Redis,
    client: Box<dyn Stream>,
    conversation: Conversation,
    /// The role in which the view counts this connection.
    role: Option<Role>,
}

/// The connection to one server.
struct Link {
    stream: Box<dyn Stream>,
    /// The server takes no more commands, but its last replies must still arrive.
    is_shut: bool,
}

enum Event {
    /// The role or the stage has changed.
    Changed,
    Detached,
    Closed,
}

impl Connection {
    pub(super) fn new(redis: Redis, client: Box<dyn Stream>) -> Self {
        Self {
            redis,
            client,
            conversation: Conversation::new(),
            role: None,
        }
    }

    /// Reads what the client has sent while it waited, so that the conversation knows whether it has left.
    pub(super) async fn read_held(&mut self) -> io::Result<()> {
        poll_fn(|context| {
            while self.poll_client(context)? {}
            Poll::Ready(Ok(()))
        })
        .await
    }

    pub(super) async fn run(mut self, mut upstream: Upstream<UnixStream>) -> io::Result<()> {
        loop {
            // A whole handover can pass while a connection is being opened.
            let is_current = self.redis.0.access.borrow().term == upstream.term;
            if is_current && !self.relay(upstream).await? {
                break;
            }
            self.set_role(self.conversation.is_listener().then_some(Role::Resuming));
            match self.reconnect().await? {
                Some(next) => upstream = next,
                None => break,
            }
        }
        self.set_role(None);
        poll_fn(|context| (self.conversation.to_client).poll_send(context, &mut self.client))
            .await?;
        self.client.shutdown().await
    }

    /// Relays to one server. Returns whether the client continues with the next.
    async fn relay(&mut self, Upstream { term, server }: Upstream<UnixStream>) -> io::Result<bool> {
        let mut link = Link {
            stream: match server {
                Server::Local(server) => {
                    Box::new(Held::new(&self.redis, term, server)) as Box<dyn Stream>
                }
                Server::Remote(stream) => stream,
            },
            is_shut: false,
        };
        let mut access = self.redis.0.access.subscribe();
        self.conversation.attach(term.map_or(0, |term| term.term));
        loop {
            let stage = {
                let access = access.borrow_and_update();
                (access.term == term && access.writer.is_some()).then_some(access.stage)
            };
            let Some(stage) = stage else {
                return Ok(false);
            };
            // A handover that has not counted this role has already changed `access`.
            self.set_role(self.conversation.role(stage));
            let polling = poll_fn(|context| self.poll(context, &mut link, stage));
            let event = tokio::select! {
                biased;
                _ = access.changed() => Event::Changed,
                event = polling => event?,
            };
            match event {
                Event::Changed => {}
                Event::Detached => return Ok(true),
                Event::Closed => return Ok(false),
            }
        }
    }

    fn poll(
        &mut self,
        context: &mut Context<'_>,
        link: &mut Link,
        stage: Stage,
    ) -> Poll<io::Result<Event>> {
        loop {
            self.conversation.advance(stage, Instant::now)?;
            let mut has_progressed = link.send(context, &mut self.conversation);
            has_progressed |= self.poll_client(context)?;
            let conversation = &mut self.conversation;
            if !link.is_shut && conversation.may_detach(stage) {
                return Poll::Ready(Ok(Event::Detached));
            } else if conversation.role(stage) != self.role {
                return Poll::Ready(Ok(Event::Changed));
            }
            if !conversation.to_client.is_full() {
                match poll_fill(context, &mut link.stream, &mut conversation.replies) {
                    Poll::Ready(true) => has_progressed = true,
                    Poll::Ready(false) => return Poll::Ready(Ok(Event::Closed)),
                    Poll::Pending => {}
                }
            }
            if !has_progressed {
                return Poll::Pending;
            }
        }
    }

    /// Writes to the client and reads from it. Returns whether the conversation has new input.
    fn poll_client(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let conversation = &mut self.conversation;
        let _ = (conversation.to_client).poll_send(context, &mut self.client)?;
        if conversation.has_ended || conversation.commands.buffered() >= BUFFERED_MAX {
            return Ok(false);
        }
        let Poll::Ready(is_open) = poll_fill(context, &mut self.client, &mut conversation.commands)
        else {
            return Ok(false);
        };
        conversation.note_input(is_open);
        Ok(true)
    }

    /// Waits for the next writer. Returns `None` if there is none, or the client no longer needs one.
    async fn reconnect(&mut self) -> io::Result<Option<Upstream<UnixStream>>> {
        let redis = self.redis.clone();
        let reaching = async {
            redis
                .until_access(|access| !access.stage.is_draining())
                .await;
            reach(&redis, basic_database::relay::clients::Origin::Local).await
        };
        let leaving = poll_fn(|context| -> Poll<io::Result<()>> {
            while self.poll_client(context)? {}
            match self.conversation.is_exhausted() {
                true => Poll::Ready(Ok(())),
                false => Poll::Pending,
            }
        });
        tokio::select! {
            biased;
            outcome = leaving => outcome.map(|()| None),
            upstream = reaching => Ok(upstream.ok()),
        }
    }

    fn set_role(&mut self, role: Option<Role>) {
        let previous = std::mem::replace(&mut self.role, role);
        if previous == role {
            return;
        }
        let mesh = &self.redis.0.mesh;
        mesh.update_silently(|view| view.handover.change_role(previous, role));
        if self.redis.0.access.borrow().stage != Stage::Open {
            mesh.update(|_| ());
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.set_role(None);
    }
}

impl Link {
    /// Sends the commands, and then the client's end. Returns whether there is capacity for more again.
    fn send(&mut self, context: &mut Context<'_>, conversation: &mut Conversation) -> bool {
        let was_full = conversation.to_server.is_full();
        if !self.is_shut {
            self.is_shut = match conversation.to_server.poll_send(context, &mut self.stream) {
                Poll::Ready(Ok(())) if conversation.is_exhausted() => {
                    Pin::new(&mut self.stream).poll_shutdown(context).is_ready()
                }
                Poll::Ready(outcome) => outcome.is_err(),
                Poll::Pending => false,
            };
        }
        if self.is_shut {
            conversation.to_server = Outbox::default();
        }
        was_full && !conversation.to_server.is_full()
    }
}
