//! Refuses writes while this node's clock is ahead.
//!
//! Timestamps order concurrent writes, so the clock that is ahead wins (`basic_sync`, `protocol/ahead.rs`). A node
//! far ahead would override later writes of other nodes, so it refuses writes until its clock is corrected. It
//! still reads, replicates and proxies. A node that is behind only loses such races until it has seen the winning
//! write, which merits a finding but no refusal.
//!
//! The input is the clock offset of each live member, measured by gossip. This clock is ahead if **more than half**
//! of all clocks, its own included, are over 500 ms behind it. It is correct if more than half are at most 250 ms
//! behind it. In between, or without peers, the previous verdict stands. Hence:
//!
//! - If two nodes disagree, both report it and neither refuses writes. Either could be wrong, and refusing all
//!   writes is worse than a race with the wrong winner. The same holds for two equal halves.
//! - A node that starts alone trusts its clock.
//! - A node that refuses writes and then loses its peers remembers its offset, and resumes once its clock has been
//!   set back by that much.
//!
//! A verdict needs four consecutive samples, and does not count after a process stall, when queued frames make
//! every other clock seem behind. (Membership uses the least delayed frames.) High network latency has the same
//! effect, but **on every node**. A node therefore first announces that it seems ahead, and refuses writes only if
//! no majority announces the same: a majority of clocks cannot be ahead of a majority.

use std::fmt;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use basic_membership::{Cluster, Members};
use basic_os::pace;
use basic_sync::net::Handle;
use parking_lot::Mutex;
use tokio::time::Duration;
use tracing::{error, info, warn};

use basic_agent_types::millis;

/// The name under which this guard blocks writes.
const HOLDER: &str = "clock";
/// A clock that leads the majority by more than this is too far ahead.
pub const AHEAD_MAX_MS: i64 = 500;
/// A clock that leads by at most this much is correct again.
const RIGHT_MS: i64 = 250;
/// The sampling interval.
const LOOK: Duration = Duration::from_millis(250);
/// Consecutive samples needed for a verdict. Also the number of samples to wait for other nodes'
/// announcements.
const LOOKS: u8 = 4;
/// The reported reason is updated when the offset changes by more than this.
const REPORT_CHANGE_MS: u64 = 1_000;

/// This node's clock is ahead, so it refuses writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnClockAhead {
    /// How far ahead of the median of all clocks, in milliseconds.
    pub ahead_ms: u64,
    /// When this was detected, according to the incorrect clock.
    pub since: SystemTime,
}

impl fmt::Display for OwnClockAhead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this node's clock is {} ms ahead of most other nodes, so it refuses writes, which would \
             override newer ones; synchronise its clock (NTP; `timedatectl` shows the state), and writes \
             resume automatically",
            self.ahead_ms
        )
    }
}

/// Refuses writes while this node's clock is ahead. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct ClockGuard {
    ahead: Arc<Mutex<Option<OwnClockAhead>>>,
}

impl ClockGuard {
    /// The clock offset, if writes are being refused because of it.
    pub fn ahead(&self) -> Option<OwnClockAhead> {
        *self.ahead.lock()
    }

    /// Samples the clock offsets until the agent stops.
    pub async fn watch(self, cluster: Cluster, replica: Handle) {
        let mut detector = SkewDetector::default();
        loop {
            pace::tick(LOOK).await;
            let stalled = cluster.diagnostics().removals_held;
            let now = Reading {
                wall_ms: millis(SystemTime::now()),
                instant: Instant::now(),
            };
            detector.look(Others::of(&cluster.members()), stalled, now);
            announce(&cluster, detector.ahead_ms().is_some()).await;
            self.report(detector.refuses(), &replica);
        }
    }

    /// Blocks or unblocks writes, and logs each change once.
    fn report(&self, refuses: Option<u64>, replica: &Handle) {
        let mut reported = self.ahead.lock();
        match (*reported, refuses) {
            (None, None) => return,
            (Some(known), Some(ms)) if known.ahead_ms.abs_diff(ms) <= REPORT_CHANGE_MS => return,
            (Some(_), None) => {
                *reported = None;
                replica.allow_writes(HOLDER);
                info!("this node's clock is synchronised again; it accepts writes");
                return;
            }
            (None, Some(ahead_ms)) => error!(
                ahead_ms,
                "this node's clock is ahead of most other nodes; it refuses writes until the clock is corrected"
            ),
            (Some(_), Some(_)) => {}
        }
        let since = reported.map_or_else(SystemTime::now, |known| known.since);
        *reported = refuses.map(|ahead_ms| OwnClockAhead { ahead_ms, since });
        if let Some(ahead) = *reported {
            replica.refuse_writes(HOLDER, &ahead.to_string());
        }
    }
}

async fn announce(cluster: &Cluster, clock_ahead: bool) {
    if cluster.metadata().clock_ahead == clock_ahead {
        return;
    }
    let announced = cluster.set_metadata(|metadata| metadata.clock_ahead = clock_ahead);
    if let Err(error) = announced.await {
        warn!(%error, "cannot announce this node's clock status");
    }
}

/// The other live members.
#[derive(Clone, Debug, Default)]
struct Others {
    /// Their clocks minus this one's, in milliseconds.
    offsets: Vec<i64>,
    /// How many announce that their own clock is ahead.
    ahead: usize,
}

impl Others {
    fn of(members: &Members) -> Self {
        let mut found = Self::default();
        let others = members.iter().filter(|member| !member.is_self);
        for member in others.filter(|member| member.live) {
            found
                .offsets
                .extend(member.clock_offset.map(|offset| offset.0));
            found.ahead += usize::from(member.metadata.clock_ahead);
        }
        found
    }
}

/// A simultaneous reading of the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Reading {
    wall_ms: u64,
    instant: Instant,
}

impl Reading {
    /// How far the wall clock was stepped forward since `earlier`, in milliseconds.
    fn stepped_since(self, earlier: Self) -> i64 {
        let wall = i128::from(self.wall_ms) - i128::from(earlier.wall_ms);
        let passed = self.instant.duration_since(earlier.instant).as_millis();
        let stepped = wall - i128::try_from(passed).unwrap_or(i128::MAX);
        i64::try_from(stepped).unwrap_or(if stepped < 0 { i64::MIN } else { i64::MAX })
    }
}

/// The result of one sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// Milliseconds ahead of the median.
    Ahead(u64),
    Right,
    Unknown,
}

/// The current verdict, and the recent samples that contradict it.
#[derive(Debug, Default)]
struct SkewDetector {
    /// If this clock is ahead: the last measured offset, and when it was measured.
    ahead: Option<(u64, Reading)>,
    /// Consecutive samples that contradict the verdict.
    against: u8,
    /// Samples since the clock was found to be ahead.
    announced: u8,
    /// Whether writes must be refused.
    refuses: bool,
}

impl SkewDetector {
    fn ahead_ms(&self) -> Option<u64> {
        self.ahead.map(|(ahead_ms, _)| ahead_ms)
    }

    /// How far ahead the clock is, if writes must be refused.
    fn refuses(&self) -> Option<u64> {
        self.ahead_ms().filter(|_| self.refuses)
    }

    fn look(&mut self, others: Others, stalled: bool, now: Reading) {
        if stalled {
            self.against = 0;
            return;
        }
        let clocks = others.offsets.len() + 1;
        let verdict = match compare(others.offsets) {
            Verdict::Unknown => self.reckon(now),
            verdict => verdict,
        };
        match (verdict, self.ahead) {
            (Verdict::Ahead(ahead_ms), Some(_)) => {
                self.against = 0;
                self.ahead = Some((ahead_ms, now));
                self.announced = self.announced.saturating_add(1);
                if self.announced >= LOOKS {
                    self.refuses = 2 * (others.ahead + 1) <= clocks;
                }
            }
            (Verdict::Ahead(ahead_ms), None) => self.turn(Some((ahead_ms, now))),
            (Verdict::Right, Some(_)) => self.turn(None),
            (Verdict::Right, None) | (Verdict::Unknown, _) => self.against = 0,
        }
    }

    /// The fallback when peers give no verdict: a clock that was ahead is correct once it has been
    /// set back enough.
    fn reckon(&self, now: Reading) -> Verdict {
        let Some((ahead_ms, then)) = self.ahead else {
            return Verdict::Unknown;
        };
        let ahead_ms = i64::try_from(ahead_ms).unwrap_or(i64::MAX);
        match ahead_ms.saturating_add(now.stepped_since(then)) {
            left if left <= RIGHT_MS => Verdict::Right,
            _ => Verdict::Unknown,
        }
    }

    /// Changes the verdict after enough consecutive contradicting samples.
    fn turn(&mut self, to: Option<(u64, Reading)>) {
        self.against += 1;
        if self.against >= LOOKS {
            *self = Self {
                ahead: to,
                ..Self::default()
            };
        }
    }
}

fn compare(mut offsets: Vec<i64>) -> Verdict {
    if offsets.is_empty() {
        return Verdict::Unknown;
    }
    offsets.push(0);
    offsets.sort_unstable();
    let clocks = offsets.len();
    let behind = |by: i64| offsets.partition_point(|offset| *offset < -by);
    if 2 * behind(AHEAD_MAX_MS) > clocks {
        // More than half of the offsets are below the threshold, so the median is too.
        Verdict::Ahead(offsets[clocks / 2].unsigned_abs())
    } else if 2 * behind(RIGHT_MS) < clocks {
        Verdict::Right
    } else {
        Verdict::Unknown
    }
}

#[cfg(test)]
mod tests;
