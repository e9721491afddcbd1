//! This node's health measurements: process, disk, gossip, clock offsets and event journal.
//!
//! Findings are based on these values, which are also reported when nothing is wrong.

use std::net::SocketAddr;

use basic_agent_cluster::operations::TwoNodes;
use basic_agent_cluster::os::resources::{DiskSpace, OpenFiles};
use basic_agent_types::status::{
    Disk, Events, Gossip, Hook, IdentityConflict, Process, Store, StoreFailure,
};
use basic_agent_types::{duration_ms, rfc3339};
use basic_membership::{Diagnostics, Member};
use basic_sync::net::DiskStatus;

use crate::events::{HookStatus, JournalStatus};

/// Builds the events section from the journal's and the hooks' counters.
pub(super) fn events(journal: JournalStatus, hooks: Vec<HookStatus>) -> Events {
    Events {
        first: journal.first.0,
        newest: journal.newest.0,
        failure: journal.failure,
        unwritten: journal.unwritten,
        hooks: hooks.into_iter().map(hook).collect(),
    }
}

/// Builds the gossip section from its diagnostics and the members.
pub(super) fn gossip(
    advertised: SocketAddr,
    gossip: &Diagnostics,
    members: &[Member],
    roster: usize,
    phi_limit: f64,
) -> Gossip {
    let others: Vec<&Member> = members
        .iter()
        .filter(|member| member.live && !member.is_self)
        .collect();
    let ages = others.iter().filter_map(|member| member.heartbeat_age);
    let phis = others.iter().filter_map(|member| member.phi);
    let offsets = others.iter().filter_map(|member| member.clock_offset);
    Gossip {
        advertised: advertised.to_string(),
        tick_delay_ms: duration_ms(gossip.tick_delay),
        tick_delay_max_ms: duration_ms(gossip.tick_delay_max),
        removals_held: gossip.removals_held,
        last_inbound_ms: gossip.last_inbound.map(duration_ms),
        heartbeat_age_max_ms: ages.max().map(duration_ms),
        phi_max: phis.max_by(f64::total_cmp),
        phi_limit,
        clock_offset_median_ms: gossip.clock_offset_median.map(|offset| offset.0),
        clock_offset_max_ms: offsets
            .max_by_key(|offset| offset.abs_ms())
            .map(|offset| offset.0),
        silent_seeds: gossip
            .silent_seeds
            .iter()
            .map(ToString::to_string)
            .collect(),
        unresolved_seeds: gossip.unresolved_seeds.clone(),
        roster,
        restarts: gossip.counters.gossip_restarts,
    }
}

fn hook(status: HookStatus) -> Hook {
    Hook {
        hook: status.hook.into(),
        target: status.target,
        delivered: status.delivered,
        failed: status.failed,
        retried: status.retried,
        dropped: status.dropped,
        waiting: status.waiting,
        last_error: status.last_error,
        last_delivered: status.last_delivered.map(rfc3339),
        last_failed: status.last_failed.map(rfc3339),
        last_dropped: status.last_dropped.map(rfc3339),
    }
}

pub(super) fn process(files: OpenFiles) -> Process {
    Process {
        pid: Some(std::process::id()),
        open_files: files.open,
        open_files_soft: files.soft,
        open_files_hard: files.hard,
    }
}

pub(super) fn disk(space: DiskSpace) -> Disk {
    Disk {
        free_bytes: space.free,
        total_bytes: space.total,
    }
}

pub(super) fn store(status: DiskStatus) -> Store {
    Store {
        stuck_ms: status.stuck.map(duration_ms),
        failure: status.failure.map(|failure| StoreFailure {
            full: failure.full,
            reason: failure.reason,
            since: rfc3339(failure.since),
            last: rfc3339(failure.last),
        }),
    }
}

pub(super) fn conflict(conflict: TwoNodes) -> IdentityConflict {
    IdentityConflict {
        id: conflict.id.to_string(),
        own: conflict.own.to_string(),
        rival: conflict.rival.to_string(),
        since: rfc3339(conflict.since),
    }
}
