//! Writes the stream of a continuous backup on the writer.

use std::io::{self, Write};
use std::time::Duration;

use basic_database_types::{Code, Error};
use tokio::time::timeout;

use crate::engine::log_stream::{LogCursor, Sink};
use crate::state::status::Role;
use crate::state::view::View;
use crate::{Primary, Result, pages};

const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Counts the bytes that pass.
struct Counted<'a> {
    to: Sink<'a>,
    bytes: u64,
}

impl Primary {
    /// Whether this node is the writer, and accepts clients.
    pub fn is_open_writer(&self) -> bool {
        self.view().own.role == Role::Open
    }

    /// Waits until [`Primary::is_open_writer`] holds.
    pub async fn until_open_writer(&self) {
        let _ = self.0.is_open_writer.subscribe().wait_for(|it| *it).await;
    }

    /// Whether this node is the writer, and another could take the role over.
    pub fn can_hand_over(&self) -> bool {
        let view = self.view();
        view.own.role == Role::Open && view.election.is_needed()
    }

    /// Closes the connections of this writer's clients, and admits no more until the agent restarts.
    pub fn refuse_clients(&self) {
        self.update(|view| view.refuses_clients = true);
    }

    /// Writes what was committed after `since`, or a base copy, and returns once all of that is acknowledged. `None`
    /// means that this writer's log does not continue `since`. Then, and after an error, the output must be discarded.
    ///
    /// The call does blocking IO, so it needs a thread of its own.
    ///
    /// # Errors
    /// If this node is not the writer throughout, or the server or `to` fails.
    pub async fn write_log(
        &self,
        since: Option<&LogCursor>,
        to: &mut (dyn Write + Send),
    ) -> Result<Option<LogCursor>> {
        let deposed = || Error::new(Code::NoWriter, "this node is no longer the writer");
        let current = |view: &View| {
            let member = view.member().filter(|_| view.own.is_leading())?;
            Some((view.term?, member.lineage.last_epoch()?))
        };
        let began;
        let lineage;
        let server;
        {
            let view = self.view();
            began = current(&view);
            lineage = view.member().map(|member| member.lineage.clone());
            server = view.local.engine.clone().zip(view.local.port);
        }
        let (_, epoch) = began.ok_or_else(deposed)?;
        let lineage = lineage.ok_or_else(deposed)?;
        let version = server.as_ref().map_or("", |(engine, _)| engine.version());
        let is_same_writer = since.is_none_or(|since| since.epoch == epoch);
        if since.is_some_and(|it| it.engine != version || !lineage.includes(it.epoch, &it.log)) {
            return Ok(None);
        }
        let to = &mut Counted { to, bytes: 0 };
        let cursor = match &server {
            Some((engine, port)) => engine.write_log(*port, since, is_same_writer, to).await?,
            None if self.0.config.has_server() => return Err(deposed()),
            None if since.is_some_and(|since| !since.is_live || !is_same_writer) => None,
            None => Some(pages::write_log(&self.0.store, since, to)?),
        };
        let Some(cursor) = cursor else {
            return Ok(None);
        };
        let settled = self.until(|view| current(view) != began || view.is_durable(&cursor.log));
        timeout(ACKNOWLEDGEMENT_TIMEOUT, settled)
            .await
            .map_err(|_| Error::new(Code::Busy, "no standby confirms the writer's log"))?;
        if current(&self.view()) != began {
            return Err(deposed());
        }
        let bytes = match since {
            // SQLite's pages overwrite each other.
            Some(since) if server.is_none() => since.bytes,
            _ => since.map_or(0, |since| since.bytes) + to.bytes,
        };
        Ok(Some(LogCursor {
            bytes,
            engine: version.to_owned(),
            epoch,
            is_live: true,
            ..cursor
        }))
    }
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.to.write(bytes)?;
        self.bytes += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
