//! Keeps the rows of unlogged and MEMORY tables when the writer gives up its role on purpose.
//!
//! PostgreSQL's logical replication slots cannot be kept. The commands that move the writer ask for consent first, and
//! the next writer reports the loss.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use basic_database_types::{Code, Error};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{Reconciler, Server};
use crate::Result;
use crate::engine::connection::ReconnectingSession;
use crate::engine::{Occasion, advice};
use crate::state::status::Candidacy;

/// A copy that takes longer calls the handover off until it is complete. The election would move the role after 30 s.
const COPY_MAX: Duration = Duration::from_secs(10);
/// How long a copy may delay a server that is stopping or has closed.
const LAST_COPY_MAX: Duration = Duration::from_secs(30);
/// After a copy has failed, handovers are refused for this long before it is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Reconciler {
    /// Copies the tables at the start of a handover. Returns whether the handover may go on.
    pub(super) async fn copy_volatile_tables(&self, server: &Server) -> bool {
        // A node that stops or is unfit must lose its role in any case.
        let is_requested = || self.primary.view().own.candidacy == Candidacy::Preferred;
        // Another slow attempt would call the handover off again.
        let has_failed = self.primary.view().local.has_copy_failed;
        if has_failed && !is_requested() {
            return true;
        }
        let mut copying = pin!(self.log_volatile_tables(server, Occasion::Draining));
        let outcome = match timeout(COPY_MAX, &mut copying).await {
            Ok(outcome) => outcome,
            Err(_) => {
                info!("the handover waits until the standbys have the unlogged tables");
                self.primary.update(|view| view.local.keeps_role = true);
                copying.await
            }
        };
        let has_failed = outcome.is_err();
        let refusal = outcome.err().filter(|_| is_requested()).map(|error| {
            let message = format!(
                "the writer keeps its role, because its unlogged tables cannot be copied to the standbys: {error}"
            );
            let next = "correct the cause, or drop those tables, and repeat the handover";
            Error::new(Code::Advice, message).next(next)
        });
        let is_refused = refusal.is_some();
        self.primary.update(|view| {
            view.local.keeps_role = is_refused;
            view.local.has_copy_failed = has_failed;
            view.local.refused_handover = refusal;
        });
        if is_refused {
            self.primary.until(|view| view.successor().is_none()).await;
            sleep(RETRY_DELAY).await;
            self.primary.update(|view| view.local.keeps_role = false);
        }
        !is_refused
    }

    /// Copies what is left when it is too late to keep the role. A failure is only logged.
    pub(super) async fn copy_last_volatile_tables(&self, server: &Server, occasion: Occasion) {
        let copying = self.log_volatile_tables(server, occasion);
        if timeout(LAST_COPY_MAX, copying).await.is_err() {
            warn!("the copy of the unlogged or MEMORY tables has not finished in time");
        }
    }

    /// Makes the tables unlogged that were so before the last handover.
    pub(super) async fn restore_volatile_tables(connection: &ReconnectingSession) {
        let restoring = connection.with(|it| async move { it.restore_volatile_tables().await });
        if let Err(error) = restoring.await {
            warn!(%error, "tables that were unlogged before the handover stay logged");
        }
    }

    /// The report about those of the last writer's slots that this server lacks. It must be made before the server
    /// opens, because a reader may create its slot again at once, and go on without the changes in between.
    pub(super) async fn lost_slots(
        connection: &ReconnectingSession,
        former: &BTreeSet<String>,
    ) -> Option<Error> {
        if former.is_empty() {
            return None;
        }
        let listing = connection.with(|session| async move { session.logical_slots().await });
        let (kept, verb) = match listing.await {
            Ok(kept) => (kept, "has"),
            Err(error) => {
                warn!(%error, "cannot list the replication slots");
                (BTreeSet::new(), "may have")
            }
        };
        let loss = advice(
            &Vec::from_iter(former.difference(&kept).cloned()),
            &format!(
                "the last change of writer {verb} lost these logical replication slots, so their readers miss changes"
            ),
            "create each slot again, and let its reader start from a new snapshot, also if it has created the slot by itself",
        );
        loss.inspect(|loss| warn!(next = loss.next, "{loss}"))
    }

    async fn log_volatile_tables(&self, server: &Server, occasion: Occasion) -> Result<()> {
        // Such a host has failed, and cannot write or send the copy.
        let has_failed = {
            let view = self.primary.view();
            view.local.is_full || view.host.is_lossy
        };
        if has_failed {
            return Ok(());
        }
        let connection = server.connection();
        let logging = connection.with(|it| async move { it.log_volatile_tables(occasion).await });
        let outcome = logging.await;
        connection.close().await;
        outcome.inspect_err(|error| warn!(%error, "cannot copy the unlogged or MEMORY tables"))
    }
}
