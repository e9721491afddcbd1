//! Streams documents. Batches need no acknowledgement: after a failure, the receiver's vector says where to resume.

use std::time::Duration;

use basic_agent_cluster::keys::data;
use basic_agent_config::PeerSecret;
use basic_sync::link::{Batch, Export};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::grant::CONFIG;
use super::record::Stream;
use super::wire::{Frame, HEARTBEAT, Message, malformed};
use super::{Result, Session, now, unavailable, until};

const BATCH_BYTES: u64 = 512 << 10;
/// Batching interval. Under a stream of writes, fewer and larger batches are cheaper for both
/// clusters.
const PASS_INTERVAL: Duration = Duration::from_millis(4);
/// Batches that arrive during one commit share the next.
const COMMIT_BATCHES: usize = 8;
const KEYS_MAX: usize = 64;

/// Messages that must be handled in order of arrival.
pub(super) enum Arrival {
    Keys(Vec<String>),
    Batch(Batch),
    Mark(Stream, u64),
}

impl Session<'_> {
    pub(super) async fn send_documents(&self) -> Result<()> {
        let replica = &self.links.parts.replica;
        let mut commits = replica.commits();
        let mut export = Export::new(self.carrier.filter.clone(), Default::default());
        // A heartbeat waits for at most one batch.
        let bytes = self
            .link
            .grant
            .bandwidth
            .map_or(BATCH_BYTES, |rate| BATCH_BYTES.min(rate / 2));
        let (mut began, mut marked) = ((Instant::now(), 0), 0);
        loop {
            until(|| self.may_send(Stream::Documents)).await;
            if export.is_between_passes() {
                commits.mark_unchanged();
                began = (Instant::now(), now());
            }
            export.learn(&std::mem::take(&mut self.learned.lock()));
            let replica = replica.clone();
            let reading = tokio::task::spawn_blocking(move || {
                (
                    replica.export(&mut export, bytes.try_into().unwrap_or(usize::MAX)),
                    export,
                )
            });
            let batch;
            (batch, export) = reading.await.map_err(unavailable)?;
            let Some(batch) = batch.map_err(unavailable)? else {
                sleep(HEARTBEAT).await;
                continue;
            };
            if !batch.changes.is_empty() {
                self.send_keys(&batch).await?;
                self.carrier.state.lock().sent.1 += batch.changes.len() as u64;
                self.send(Frame::Documents(batch)).await?;
            }
            if export.is_between_passes() {
                if began.1.abs_diff(marked) >= 100 {
                    marked = began.1;
                    self.send(Message::Mark(Stream::Documents, marked)).await?;
                }
                let _ = timeout(HEARTBEAT, commits.changed()).await;
                if began.0.elapsed() < PASS_INTERVAL {
                    sleep_until(began.0 + PASS_INTERVAL).await;
                }
            }
        }
    }

    /// Secret files travel encrypted, after their data keys.
    async fn send_keys(&self, batch: &Batch) -> Result<()> {
        let files = batch
            .changes
            .iter()
            .filter(|change| change.key.scope().starts_with(CONFIG));
        let parts = files.flat_map(|change| &change.write.parts);
        let values: Vec<&[u8]> = parts.filter_map(|part| part.value.as_deref()).collect();
        if values.is_empty() {
            return Ok(());
        }
        let parts = &self.links.parts;
        for keys in data::export(&values, &parts.keys.ring(), &parts.records)?.chunks(KEYS_MAX) {
            self.send(Message::Keys(keys.to_vec())).await?;
        }
        Ok(())
    }

    pub(super) async fn receive_documents(
        &self,
        mut arrivals: mpsc::Receiver<Arrival>,
    ) -> Result<()> {
        let (parts, mut arrived) = (&self.links.parts, Vec::new());
        while arrivals.recv_many(&mut arrived, COMMIT_BATCHES).await > 0 {
            let (mut all, mut marks) = (Batch::default(), self.local.lock().marks);
            for arrival in arrived.drain(..) {
                match arrival {
                    Arrival::Mark(stream, time) => marks[stream as usize] = Some(time),
                    Arrival::Batch(batch) => {
                        self.admit(Stream::Documents)?;
                        let checked = batch.check(&self.carrier.filter);
                        checked.map_err(|error| {
                            unavailable(format!("the other cluster was refused: {error}"))
                        })?;
                        all.changes.extend(batch.changes);
                        all.claim.merge(&batch.claim);
                    }
                    Arrival::Keys(keys) => {
                        self.admit(Stream::Documents)?;
                        let grant = &self.link.grant;
                        if keys.len() > KEYS_MAX || grant.config.len() + grant.tenants.len() == 0 {
                            return Err(malformed("it has keys that the link does not need"));
                        }
                        for key in keys {
                            let key = PeerSecret::parse(&key, "a data key").map_err(malformed)?;
                            data::import(key, &parts.keys.ring(), &parts.records).await?;
                        }
                    }
                }
            }
            if !all.changes.is_empty() {
                // The sender has these writes, so they are not sent back.
                self.learned.lock().merge(&all.claim);
                self.carrier.state.lock().received.1 += all.changes.len() as u64;
                let stored = parts.replica.take_in(all.changes, Some(all.claim)).await;
                stored.map_err(unavailable)?;
            }
            self.local.lock().marks = marks;
        }
        Ok(())
    }
}
