//! Restarting gossip within the same process.
//!
//! chitchat is restarted when it panics; when a peer holds state for this node that it never
//! announced; when peers remember a later incarnation and reject this one; and when another process
//! with this id and a later incarnation is gone. Each restart uses a new incarnation, because peers
//! ignore counters that restart from zero. Members keep their state until they are heard from again
//! or time out.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use basic_os::backoff::Backoff;
use tokio::time::{Instant, sleep};
use tracing::{error, warn};

use super::protocol::Protocol;
use super::{Desired, Driver};
use crate::event::EventKind;

/// Minimum interval between abandoning incarnations, since a peer can forge state repeatedly.
const ABANDON_INTERVAL: Duration = Duration::from_secs(30);
const RESTART_BACKOFF_MIN: Duration = Duration::from_millis(50);
const RESTART_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How long a restarted protocol may take to rediscover all members.
const RELEARN_TIME: Duration = Duration::from_secs(5);

impl Driver {
    /// Why this incarnation must be abandoned, if it must. There are two cases. A faulty peer
    /// invented state for it, which others relay; a new incarnation supersedes that state. Or peers
    /// have seen a later incarnation, which this node forgot or another process used, and reject
    /// this one as a replay.
    pub(super) async fn reason_to_abandon(&mut self) -> Option<&'static str> {
        let rested = self
            .abandoned_at
            .is_none_or(|at| at.elapsed() >= ABANDON_INTERVAL);
        if !rested {
            return None;
        }
        let now = Instant::now();
        let (claim, outrun, outlived) = {
            let validator = self.endpoint.validator();
            let (outrun, outlived) = (validator.superseded_by(now), validator.outlived(now));
            (validator.newest_claim(), outrun, outlived)
        };
        if outrun.is_some() {
            return Some(
                "peers remember a later incarnation of this node: its data directory is new, and \
                 its clock has gone back",
            );
        }
        if outlived.is_some() {
            return Some("another process with this node's id and a later incarnation is gone");
        }
        let forged = claim > self.protocol.own_version().await;
        forged.then_some("a peer holds state of this node that this node never announced")
    }

    /// Abandons the current incarnation and restarts gossip.
    pub(super) async fn abandon_incarnation(&mut self, reason: &str) -> Option<()> {
        self.abandoned_at = Some(Instant::now());
        self.protocol.end().await;
        warn!(reason, "this node continues as a new incarnation");
        self.restart(Some(reason.to_owned())).await
    }

    /// Restarts chitchat under a new incarnation after it has exited. Returns `None` if the driver
    /// is stopped meanwhile.
    pub(super) async fn restart(&mut self, reason: Option<String>) -> Option<()> {
        self.shared
            .journal
            .count(|counters| counters.gossip_restarts += 1);
        let mut backoff = Backoff::new(RESTART_BACKOFF_MIN, RESTART_BACKOFF_MAX);
        let started = loop {
            self.sleep_unless_stopped(backoff.advance()).await?;
            match self.start_next_incarnation().await {
                Ok(started) => break started,
                Err(error) => {
                    error!(
                        error = format!("{error:#}"),
                        "gossip failed to start; retrying"
                    );
                }
            }
        };
        let ended = std::mem::replace(&mut self.protocol, started)
            .shut_down()
            .await;
        let reason = match (reason, ended) {
            (Some(reason), _) => reason,
            (None, Ok(())) => "it exited unexpectedly".to_owned(),
            (None, Err(error)) => format!("{error:#}"),
        };
        self.stall.resume(Instant::now());
        self.relearn_until = Instant::now() + RELEARN_TIME;
        self.publish(self.own_event(EventKind::GossipRestarted { reason }));
        Some(())
    }

    async fn start_next_incarnation(&mut self) -> anyhow::Result<Protocol> {
        let now = Instant::now();
        let former = {
            let validator = self.endpoint.validator();
            validator.superseded_by(now).max(validator.outlived(now))
        };
        self.config.identity.advance(former, SystemTime::now())?;
        let own = self.config.identity.chitchat_id(self.config.advertise);
        self.endpoint.validator().renew(own);
        let mut seeds = self.seeds.addresses.clone();
        seeds.extend(self.live_peers().map(|(_, peer)| peer));
        let Desired {
            metadata, revision, ..
        } = self.desired_changes.borrow_and_update().clone();
        let protocol = Protocol::start(
            &self.config,
            seeds,
            &metadata,
            Arc::clone(&self.endpoint),
            Arc::clone(&self.shared.journal),
        );
        let protocol = protocol.await?;
        self.applied.send_replace(revision);
        Ok(protocol)
    }

    async fn sleep_unless_stopped(&mut self, backoff: Duration) -> Option<()> {
        tokio::select! {
            () = sleep(backoff) => Some(()),
            // A leave cannot be announced now, so its reply channel is dropped.
            _ = self.commands.recv() => None,
        }
    }
}
