//! The task that records events.

use std::time::SystemTime;

use basic_agent_types::audit::AuditEntry;
use basic_agent_types::event_kind::Kind;
use basic_membership::{Cluster, EventStream, Lagged, MemberState};
use tokio::sync::watch;
use tracing::warn;

use super::announced::Announced;
use super::decisions::Decisions;
use super::record::{Cause, CauseCode, Fact};
use super::servers::Verdicts;
use super::{Events, transition};
use basic_agent_cluster::records::{RecordError, Records, System};
use basic_agent_cluster::servers::Verdict;

/// Where the run before left off.
pub(super) struct Start {
    pub(super) decisions: Decisions,
}

impl Start {
    /// Records events until the future is dropped. Subscribes to membership immediately, so no
    /// transition is missed even if the future is polled later.
    pub(super) fn run(
        self,
        events: Events,
        cluster: Cluster,
        records: Records,
    ) -> impl Future<Output = ()> + Send + 'static {
        let transitions = cluster.events();
        async move {
            let decisions = self.decisions;
            let decided = decisions_of(events.clone(), records.clone(), decisions, transitions);
            let announcements = announcements_of(events.clone(), cluster);
            let verdicts = verdicts_of(events, records);
            tokio::join!(decided, announcements, verdicts);
        }
    }
}

/// Records operator decisions and member transitions. A decision's effect may be signalled before
/// the decision itself, although both were stored together, so the audit log is checked first.
async fn decisions_of(
    events: Events,
    records: Records,
    mut decisions: Decisions,
    mut transitions: EventStream,
) {
    let mut updates = records.updates(System::Audit);
    note_decisions(&events, updates.next().await, &mut decisions);
    loop {
        tokio::select! {
            audit = updates.next() => note_decisions(&events, audit, &mut decisions),
            // None once gossip has stopped.
            Some(next) = transitions.next() => {
                let fact = match next {
                    Ok(event) => transition::fact(&event),
                    Err(lagged) => Some(missed(&events, lagged)),
                };
                let Some(fact) = fact else { continue };
                if may_be_decided(&fact) {
                    note_decisions(&events, records.all(System::Audit), &mut decisions);
                }
                events.note(fact);
            }
        }
    }
}

/// Whether an operator may have caused it. A node that was asked to leave announces its departure
/// itself.
fn may_be_decided(fact: &Fact) -> bool {
    let goes = matches!(fact.to, Some(MemberState::Draining | MemberState::Leaving));
    goes || fact.cause.code == CauseCode::Operator
}

fn note_decisions(
    events: &Events,
    audit: Result<Vec<(String, AuditEntry)>, RecordError>,
    decisions: &mut Decisions,
) {
    match audit {
        Ok(audit) => {
            for fact in decisions.observe(audit) {
                events.note(fact);
            }
        }
        Err(error) => warn!(%error, "cannot read the audit log; decisions produce no events"),
    }
}

async fn announcements_of(events: Events, cluster: Cluster) {
    let mut changes = cluster.watch();
    let mut announced = Announced::default();
    loop {
        let members = changes.borrow_and_update().clone();
        for fact in announced.observe(members.iter(), SystemTime::now()) {
            events.note(fact);
        }
        wait(&mut changes).await;
    }
}

async fn verdicts_of(events: Events, records: Records) {
    let mut changes = records.changes(System::Probes);
    let mut verdicts = Verdicts::default();
    loop {
        match records.all::<Verdict>(System::Probes) {
            Ok(found) => {
                for fact in verdicts.observe(found, SystemTime::now()) {
                    events.note(fact);
                }
            }
            Err(error) => {
                warn!(%error, "cannot read server health records; they produce no events");
            }
        }
        changes.changed().await;
    }
}

async fn wait<T>(changes: &mut watch::Receiver<T>) {
    if changes.changed().await.is_err() {
        // Gossip has stopped.
        std::future::pending::<()>().await;
    }
}

fn missed(events: &Events, lagged: Lagged) -> Fact {
    let cause = Cause::new(
        CauseCode::Overload,
        "they came faster than they could be recorded",
    );
    let missed = lagged.missed;
    let message = format!("{missed} membership events were dropped: {}", cause.text);
    let own = events.identity.id.clone();
    let mut fact = Fact::new(SystemTime::now(), Kind::Missed, own, cause, message);
    fact.evidence.missed = Some(missed);
    fact
}
