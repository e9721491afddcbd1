//! Moves database deltas, one at a time. Each holds whole transactions.

use std::sync::atomic::Ordering;
use std::time::Duration;

use basic_agent_cluster::outbound::retry::RetryPolicy;
use basic_database_types::Code;
use basic_rows::{Database, Joining, Position, Transfer};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::record::{Stream, set};
use super::wire::{Frame, HEARTBEAT, Message, printable};
use super::{Result, Session, now, unavailable, until};

const PIECE_BYTES: u64 = 256 << 10;
const BACKOFF: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(500), Duration::from_secs(10));
/// A failed delta is sent again after at least this many times its duration.
const BACKOFF_FACTOR: u32 = 4;
/// How long a database may take to become ready after it has applied a delta.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

impl Session<'_> {
    pub(super) fn database(&self) -> Result<&Database> {
        let database = self.links.parts.database.as_ref();
        database.ok_or_else(|| unavailable("this node has no per-node [database]"))
    }

    pub(super) async fn send_rows(
        &self,
        mut outcomes: mpsc::Receiver<Result<Position, String>>,
    ) -> Result<()> {
        let (database, mut failures) = (self.database()?, 0);
        let mut applied: Option<(Position, Instant)> = None;
        loop {
            until(|| self.may_send(Stream::Rows)).await;
            let (began, own) = ((Instant::now(), now()), database.position());
            // A heartbeat may be older than the last response, though not for long.
            let reported = self.remote.borrow().position.clone();
            applied.take_if(|(_, at)| at.elapsed() > READY_TIMEOUT);
            let remote = match (reported, &applied) {
                (Some(reported), Some((applied, _))) if !reported.covers(applied) => {
                    Some(applied.clone())
                }
                (reported, _) => reported,
            };
            let can_send = |(own, remote): &(&Position, Position)| {
                own.shares_lineage(remote) || self.link.is_primary(self.role())
            };
            let Some((own, remote)) = own.as_ref().zip(remote).filter(can_send) else {
                sleep(HEARTBEAT).await;
                continue;
            };
            if !remote.covers(own) {
                match self.send_delta(remote, &mut outcomes).await? {
                    Ok(position) => applied = Some((position, Instant::now())),
                    Err(cause) => {
                        failures += 1;
                        // A database that is busy for a moment is not worth a report.
                        if failures > 1 {
                            self.local.lock().stalled = Some(printable(&cause));
                        }
                        sleep(
                            BACKOFF
                                .backoff(failures)
                                .max(began.0.elapsed() * BACKOFF_FACTOR),
                        )
                        .await;
                        continue;
                    }
                }
            }
            if std::mem::take(&mut failures) > 0 {
                self.local.lock().stalled = None;
            }
            self.send(Message::Mark(Stream::Rows, began.1)).await?;
            let _ = timeout(HEARTBEAT, database.moved_from(Some(own))).await;
        }
    }

    async fn send_delta(
        &self,
        remote: Position,
        outcomes: &mut mpsc::Receiver<Result<Position, String>>,
    ) -> Result<Result<Position, String>> {
        let mut delta = match self.database()?.export_for(&remote).await {
            Ok(delta) => delta,
            Err(error) => return Ok(Err(format!("the rows cannot be read: {error}"))),
        };
        let bytes = self
            .link
            .grant
            .bandwidth
            .map_or(PIECE_BYTES, |rate| PIECE_BYTES.min(rate / 2));
        loop {
            until(|| self.may_send(Stream::Rows)).await;
            match delta.read(bytes).map_err(unavailable)? {
                piece if piece.is_empty() => break,
                piece => self.send(Frame::Rows(piece)).await?,
            }
        }
        self.send(Message::Delta(remote)).await?;
        outcomes
            .recv()
            .await
            .ok_or_else(|| unavailable("the session ended"))
    }

    pub(super) async fn receive_rows(
        &self,
        mut deltas: mpsc::Receiver<(Transfer, Position)>,
    ) -> Result<()> {
        let mut failed = false;
        while let Some((delta, base)) = deltas.recv().await {
            let (database, control) = (self.database()?, self.carrier.control());
            let joining = match control.adopt.1 {
                _ if self.link.is_primary(control.role) => Joining::Never,
                true => Joining::Adopt,
                false => Joining::IfLossless,
            };
            self.importing.store(true, Ordering::Relaxed);
            let imported = database.import(delta, base, joining).await;
            if imported.is_ok() {
                let _ = timeout(READY_TIMEOUT, database.moved_from(None)).await;
            }
            self.importing.store(false, Ordering::Relaxed);
            let cluster = self.links.cluster();
            let outcome = match imported {
                Ok(()) => database
                    .position()
                    .ok_or_else(|| format!("the database of {cluster} is not ready")),
                Err(error) if error.code == Code::DifferentRows => Err(format!(
                    "the database of {cluster} cannot follow: {error}; `basic-agent link resume {} --adopt` in {cluster} saves and replaces its rows",
                    self.link.name
                )),
                Err(error) => Err(format!(
                    "the database of {cluster} cannot apply the changes: {error}; {}",
                    error.next
                )),
            };
            if outcome.is_ok() && control.adopt.1 {
                self.links
                    .decide(self.carrier, |control| set(&mut control.adopt, false))
                    .await?;
            }
            if std::mem::replace(&mut failed, outcome.is_err()) {
                self.local.lock().stalled = outcome.clone().err();
            }
            self.send(Message::Applied(outcome)).await?;
        }
        Ok(())
    }
}
