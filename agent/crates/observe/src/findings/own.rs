//! Findings about this node: CPU time, file descriptors, the event journal and startup progress.

use std::time::Duration;

use basic_membership::AnnouncedState;
use basic_sync::net::LinkStatus;

use super::{Facts, Finding, Kind, START_MAX};
use crate::events::HookStatus;
use basic_agent_cluster::checks;

/// A gossip tick this late indicates an overloaded or paused machine.
const TICK_DELAY_MAX: Duration = Duration::from_millis(500);
/// How long a dropped event is reported. It never reaches the hook, even if the hook has recovered
/// since.
const DROPPED_RECENTLY: Duration = Duration::from_secs(600);

pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let found = [
        stalled(facts),
        checks::file_limit(facts.files),
        slow_start(facts),
        roster(facts),
        journal(facts),
    ];
    let hooks = facts.hooks.iter();
    let hooks = hooks.filter_map(|status| hook(facts, status));
    found.into_iter().flatten().chain(hooks)
}

fn stalled(facts: &Facts<'_>) -> Option<Finding> {
    let delay = facts.gossip.tick_delay;
    let held = facts.gossip.removals_held;
    if delay < TICK_DELAY_MAX && !held {
        return None;
    }
    let evidence = if delay < TICK_DELAY_MAX {
        let worst = facts.gossip.tick_delay_max;
        format!("a recent gossip tick ran late (by up to {worst:.1?} since startup)")
    } else {
        format!("its gossip tick ran {delay:.1?} late")
    };
    let verdicts = if held {
        "; failure detection is suspended until it recovers"
    } else {
        ""
    };
    Some(
        Finding::warning(
            Kind::Stalled,
            format!("this agent does not get enough CPU time{verdicts}"),
        )
        .cause("the machine is overloaded, or the process was stopped for a while")
        .evidence(evidence)
        .next("check the load of this machine (`uptime`, `vmstat 1`)"),
    )
}

fn slow_start(facts: &Facts<'_>) -> Option<Finding> {
    let starting = matches!(
        facts.announced,
        AnnouncedState::Joining | AnnouncedState::CatchingUp
    );
    if !starting || facts.uptime < START_MAX {
        return None;
    }
    let waits = facts.peers.iter();
    let waits = waits.filter(|peer| peer.near && !peer.caught_up);
    let waits: Vec<String> = waits
        .map(|peer| format!("{} ({} behind)", peer.peer, peer.behind))
        .collect();
    let evidence = if waits.is_empty() {
        "no peer has reported its replication progress yet".to_owned()
    } else {
        format!("not yet caught up with: {}", waits.join(", "))
    };
    let (cause, next) = match facts.links.iter().find_map(LinkStatus::incompatibility) {
        Some(reason) => (reason, "run the same or consecutive releases on all nodes"),
        None => (
            "it is fetching the writes that it missed while offline",
            "wait; `basic-agent status` shows the progress",
        ),
    };
    Some(
        Finding::warning(
            Kind::CatchingUp,
            "this node is still catching up and receives no traffic",
        )
        .cause(cause)
        .evidence(evidence)
        .next(next),
    )
}

fn roster(facts: &Facts<'_>) -> Option<Finding> {
    let problem = facts.gossip.roster_problem.clone()?;
    Some(
        Finding::warning(
            Kind::RosterLost,
            "the member list is not persisted across restarts",
        )
        .cause(problem)
        .evidence("roster.json in the data directory could not be read or written")
        .next("check that the data directory is writable: basic-agent doctor"),
    )
}

fn journal(facts: &Facts<'_>) -> Option<Finding> {
    let failure = facts.journal.failure.clone()?;
    let unwritten = facts.journal.unwritten;
    Some(
        Finding::warning(
            Kind::JournalLost,
            "events are kept in memory only and will be lost when this agent stops",
        )
        .cause(failure)
        .evidence(format!(
            "the journal in the data directory cannot be written; {unwritten} events were dropped"
        ))
        .next("check that the data directory is writable: basic-agent doctor"),
    )
}

fn hook(facts: &Facts<'_>, status: &HookStatus) -> Option<Finding> {
    let (hook, target) = (status.hook, &status.target);
    let fails = status.last_failed > status.last_delivered;
    let age = |dropped| facts.now.duration_since(dropped).unwrap_or_default();
    let drops = status
        .last_dropped
        .filter(|dropped| age(*dropped) < DROPPED_RECENTLY);
    let (finding, since) = if fails {
        let error = status.last_error.clone().unwrap_or_default();
        let fact = format!("the last event could not be delivered to the {hook} {target}");
        let finding = Finding::warning(Kind::HookFails, fact).cause(error);
        (finding, status.last_failed)
    } else {
        let cause = "events arrive faster than it accepts them, or it was down for a long time";
        let fact = format!("the {hook} {target} is missing events");
        let finding = Finding::warning(Kind::HookOverloaded, fact).cause(cause);
        (finding, Some(drops?))
    };
    let finding = finding
        .evidence(format!(
            "{} delivered, {} failed, {} dropped, {} waiting since this agent started",
            status.delivered, status.failed, status.dropped, status.waiting
        ))
        .next(
            "fix the hook (configured in [events]); `basic-agent events` lists the missed events",
        );
    Some(match since {
        Some(since) => finding.since(since),
        None => finding,
    })
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{Fixture, now};
    use super::*;

    #[test]
    fn a_late_tick_is_reported_with_the_suspended_verdicts() {
        let mut fixture = Fixture::healthy();
        fixture.gossip.tick_delay = Duration::from_millis(499);
        assert_eq!(fixture.findings(), []);
        fixture.gossip.tick_delay = Duration::from_millis(1300);
        assert!(fixture.only(Kind::Stalled).evidence.contains("1.3s"));
        fixture.gossip.tick_delay = Duration::ZERO;
        fixture.gossip.tick_delay_max = Duration::from_secs(10);
        fixture.gossip.removals_held = true;
        let held = fixture.only(Kind::Stalled);
        assert!(
            held.fact.contains("failure detection is suspended"),
            "{held:?}"
        );
        assert!(held.evidence.contains("10.0s"), "{held:?}");
    }

    #[test]
    fn exhausted_file_descriptors_are_an_error() {
        let mut fixture = Fixture::healthy();
        fixture.files.open = Some(60_000);
        assert!(fixture.only(Kind::FileLimit).is_error());
        fixture.files.open = Some(10);
        fixture.files.soft = Some(256);
        let low = fixture.only(Kind::FileLimitLow);
        assert!(
            !low.is_error() && low.evidence == "10 of 256 are in use",
            "{low:?}"
        );
    }

    #[test]
    fn a_slow_start_reports_what_it_waits_for() {
        let mut fixture = Fixture::healthy();
        fixture.announced = AnnouncedState::CatchingUp;
        let found = fixture.only(Kind::CatchingUp);
        assert!(found.evidence.contains("no peer has reported"), "{found:?}");
        fixture.uptime = Duration::from_secs(2);
        assert_eq!(fixture.findings(), []);
    }

    /// A hook whose last delivery was a minute ago.
    fn hook() -> HookStatus {
        HookStatus {
            hook: "webhook",
            target: "10.0.0.9:80".to_owned(),
            delivered: 3,
            failed: 0,
            retried: 0,
            dropped: 0,
            waiting: 0,
            last_error: None,
            last_delivered: Some(now() - Duration::from_secs(60)),
            last_failed: None,
            last_dropped: None,
        }
    }

    #[test]
    fn a_hook_that_fails_is_reported_until_it_is_reached_again() {
        let mut fixture = Fixture::healthy();
        fixture.hooks = vec![HookStatus {
            failed: 1,
            last_failed: Some(now() - Duration::from_secs(61)),
            last_error: Some("connection refused".to_owned()),
            ..hook()
        }];
        assert_eq!(fixture.findings(), []);
        fixture.hooks[0].last_failed = Some(now());
        let found = fixture.only(Kind::HookFails);
        assert_eq!(found.cause, "connection refused");
        assert!(found.evidence.contains("1 failed"), "{found:?}");
    }

    #[test]
    fn a_hook_that_has_dropped_events_is_reported_for_a_while() {
        let mut fixture = Fixture::healthy();
        fixture.hooks = vec![HookStatus {
            dropped: 4,
            last_dropped: Some(now() - Duration::from_secs(1)),
            ..hook()
        }];
        let found = fixture.only(Kind::HookOverloaded);
        assert!(found.fact.contains("is missing events"), "{found:?}");
        fixture.hooks[0].last_dropped = Some(now() - DROPPED_RECENTLY);
        assert_eq!(fixture.findings(), []);
    }

    #[test]
    fn an_event_journal_that_cannot_be_saved_is_reported() {
        let mut fixture = Fixture::healthy();
        fixture.journal.failure = Some("disk full".to_owned());
        assert_eq!(fixture.only(Kind::JournalLost).cause, "disk full");
    }

    #[test]
    fn a_roster_that_cannot_be_saved_is_reported() {
        let mut fixture = Fixture::healthy();
        fixture.gossip.roster_problem = Some("disk full".to_owned());
        assert_eq!(fixture.only(Kind::RosterLost).cause, "disk full");
    }
}
