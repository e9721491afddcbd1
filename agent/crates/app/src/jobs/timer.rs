//! Follows the schedule of a systemd timer on the writer.
//!
//! systemd counts from the runs of its own host, so a timer that moved with the writer would skip or repeat a run. The
//! agent therefore leaves the timer stopped, and starts its service at the times that follow from the cluster's history.

use std::io;
use std::time::Duration;

use basic_agent_types::jobs::JobRun;
use basic_os::host::signals::Validity;
use basic_os::timer::{Timer, next_elapse};
use jiff::Timestamp;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{CLOCK_INTERVAL, Entry, Jobs, SETBACK_MAX, State};

/// How often the due time is worked out again.
const REREAD_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Without `Persistent=`, an older due time is not made up. That is ample for a change of writer.
const LATENESS_MAX: Duration = Duration::from_secs(300);

/// The newest run on any node.
#[derive(Clone, Copy, Debug)]
struct LastRun {
    started: Timestamp,
    /// The start, if its node was lost.
    ended: Timestamp,
}

/// What systemd has said about a timer.
struct Definition {
    timer: Timer,
    validity: Validity,
    /// A time, and the first due time of the calendars after it.
    next: Option<(Timestamp, Option<Timestamp>)>,
}

impl Definition {
    async fn read(unit: &str) -> io::Result<Self> {
        let mut validity = Validity::begin(Duration::ZERO);
        validity.follow_unit_files();
        validity.follow_path("/etc/localtime".as_ref());
        Ok(Self {
            timer: Timer::read(unit).await?,
            validity,
            next: None,
        })
    }

    async fn calendar_due(&mut self, after: Timestamp) -> io::Result<Option<Timestamp>> {
        if let Some((base, due)) = self.next
            && base <= after
            && due.is_none_or(|due| after < due)
        {
            return Ok(due);
        }
        let mut times = Vec::new();
        for calendar in &self.timer.calendars {
            if let Some(time) = next_elapse(calendar, after.as_second()).await? {
                times.push(time.parse::<Timestamp>().map_err(io::Error::other)?);
            }
        }
        let due = times.into_iter().min();
        self.next = Some((after, due));
        Ok(due)
    }
}

impl LastRun {
    fn of(run: &JobRun) -> Option<Self> {
        let started = run.started.parse().ok()?;
        let ended = run.ended.as_ref().and_then(|ended| ended.parse().ok());
        Some(Self {
            started,
            ended: ended.unwrap_or(started),
        })
    }
}

impl Jobs {
    pub(super) async fn follow_timer(&self, entry: &Entry, timer: &str, over: &CancellationToken) {
        // The store may refuse the record of a run.
        let mut own: Option<LastRun> = None;
        loop {
            entry.state.send_replace(State::Waiting);
            let waiting = async {
                tokio::select! {
                    () = entry.requested.notified() => None,
                    due = self.await_timer(entry, timer, own) => Some(due),
                }
            };
            let Some(due) = over.run_until_cancelled(waiting).await else {
                entry.timer_due.send_replace(None);
                return;
            };
            let started = Timestamp::now();
            self.run_once(entry, due, over).await;
            own = Some(LastRun {
                started,
                ended: Timestamp::now(),
            });
        }
    }

    /// Waits for the next due time, and returns it.
    async fn await_timer(&self, entry: &Entry, timer: &str, own: Option<LastRun>) -> Timestamp {
        let mut has_warned = false;
        let mut known = None;
        loop {
            let due = match self
                .timer_due(&entry.service.name, timer, own, &mut known)
                .await
            {
                Ok(due) => due,
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn!(%error, timer, "cannot tell when a timer is due");
                    }
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            entry.timer_due.send_replace(due);
            match due {
                Some(due) if timeout(REREAD_INTERVAL, sleep_until(due)).await.is_ok() => {
                    return due;
                }
                Some(_) => {}
                None => sleep(REREAD_INTERVAL).await,
            }
        }
    }

    async fn timer_due(
        &self,
        name: &str,
        unit: &str,
        own: Option<LastRun>,
        known: &mut Option<Definition>,
    ) -> io::Result<Option<Timestamp>> {
        let definition = match known
            .take()
            .filter(|definition| definition.validity.lasts())
        {
            Some(definition) => known.insert(definition),
            None => known.insert(Definition::read(unit).await?),
        };
        let timer = definition.timer.clone();
        let since = self
            .followed_since(name, format!("{unit} {:?}", timer.calendars))
            .await;
        let now = Timestamp::now();
        let last = (self.history(name).first().and_then(LastRun::of).into_iter())
            .chain(own)
            .filter(|run| run.started <= now + SETBACK_MAX)
            .max_by_key(|run| run.started);
        let after = calendar_base(&timer, last, since.unwrap_or(now), now);
        let times = [
            interval_due(&timer, last, boot_time(now)),
            definition.calendar_due(after).await?,
        ];
        Ok(times.into_iter().flatten().min())
    }
}

/// The time after which the next due time of a calendar is sought.
fn calendar_base(
    timer: &Timer,
    last: Option<LastRun>,
    since: Timestamp,
    now: Timestamp,
) -> Timestamp {
    let base = last.map_or(since, |last| last.started.max(since));
    if timer.is_persistent {
        return base;
    }
    base.max(now - LATENESS_MAX)
}

/// A delay after the boot leads to the first run. Later it counts only for a timer that has no other trigger.
fn interval_due(timer: &Timer, last: Option<LastRun>, boot: Timestamp) -> Option<Timestamp> {
    let after = |time: Timestamp, delay: Option<Duration>| time.checked_add(delay?).ok();
    let after_boot = after(boot, timer.after_boot);
    let has_interval = timer.after_start.or(timer.after_end).is_some();
    match last {
        None => after_boot.or(has_interval.then_some(boot)),
        Some(last) if has_interval || !timer.calendars.is_empty() => {
            let times = [
                after(last.started, timer.after_start),
                after(last.ended, timer.after_end),
            ];
            times.into_iter().flatten().min()
        }
        Some(last) => after_boot.filter(|_| last.started < boot),
    }
}

fn boot_time(now: Timestamp) -> Timestamp {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let seconds = uptime
        .split('.')
        .next()
        .and_then(|seconds| seconds.parse().ok());
    now.checked_sub(Duration::from_secs(seconds.unwrap_or(0)))
        .unwrap_or(now)
}

async fn sleep_until(due: Timestamp) {
    while let Ok(left) = Duration::try_from(due.duration_since(Timestamp::now())) {
        sleep(left.min(CLOCK_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(minutes: i64) -> Timestamp {
        Timestamp::from_second(60 * minutes).unwrap()
    }

    fn minutes(count: u64) -> Option<Duration> {
        Some(Duration::from_secs(60 * count))
    }

    fn run(started: i64, ended: i64) -> Option<LastRun> {
        Some(LastRun {
            started: at(started),
            ended: at(ended),
        })
    }

    #[test]
    fn an_interval_counts_from_the_last_run_on_any_node_whenever_this_host_booted() {
        let mut timer = Timer {
            after_boot: minutes(5),
            after_start: minutes(60),
            ..Timer::default()
        };
        assert_eq!(interval_due(&timer, None, at(0)), Some(at(5)));
        for boot in [0, 110] {
            assert_eq!(interval_due(&timer, run(100, 102), at(boot)), Some(at(160)));
        }
        timer.after_end = minutes(10);
        assert_eq!(interval_due(&timer, run(100, 102), at(0)), Some(at(112)));
        timer.after_boot = None;
        assert_eq!(interval_due(&timer, None, at(0)), Some(at(0)));
    }

    #[test]
    fn a_timer_for_the_boot_runs_once_after_each() {
        let timer = Timer {
            after_boot: minutes(5),
            ..Timer::default()
        };
        assert_eq!(interval_due(&timer, run(5, 6), at(0)), None);
        assert_eq!(interval_due(&timer, run(5, 6), at(100)), Some(at(105)));
    }

    #[test]
    fn a_calendar_makes_up_a_change_of_writer_and_only_if_persistent_a_long_outage() {
        let mut timer = Timer::default();
        assert_eq!(
            calendar_base(&timer, run(100, 101), at(0), at(102)),
            at(100)
        );
        assert_eq!(
            calendar_base(&timer, run(100, 101), at(0), at(900)),
            at(895)
        );
        timer.is_persistent = true;
        assert_eq!(
            calendar_base(&timer, run(100, 101), at(0), at(900)),
            at(100)
        );
        assert_eq!(calendar_base(&timer, None, at(800), at(900)), at(800));
    }
}
