//! How many visitors enter at each node, and how busy its CPUs are. A node asks the others only while it has visitors.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{fs, thread};

use basic_balancer::{Arrivals, Entrance, WriterShare, entrance_weights};
use basic_membership::Member;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Forwarder;

/// Returns a node's [`Load`].
pub(super) const METHOD: &str = "ports.load.1";
const INTERVAL: Duration = Duration::from_secs(2);
/// The times of all processes of the host, or of the container that stands for one.
const CPU_TIMES: &str = "/sys/fs/cgroup/cpu.stat";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Load {
    arrivals: f64,
    /// The CPU time that the host has used since its boot, divided by its CPUs. `None` without cgroup v2.
    busy_seconds: Option<f64>,
}

/// A node that may get connections.
pub(super) struct Candidate {
    pub(super) member: Member,
    /// Nothing speaks against it.
    pub(super) is_fit: bool,
    pub(super) is_near: bool,
    pub(super) is_writer: bool,
}

pub(super) struct Loads {
    known: Mutex<Known>,
    entered: Notify,
}

struct Known {
    own: Arrivals,
    /// By node, this one included.
    reports: BTreeMap<String, (Load, Instant)>,
    /// The fraction of its weight that each node in slow start has by now.
    ramps: BTreeMap<String, f64>,
    /// It starts anew with another writer.
    writer: (Option<String>, WriterShare),
}

impl Loads {
    pub(super) fn new() -> Self {
        Self {
            known: Mutex::new(Known {
                own: Arrivals::new(0.0, Instant::now()),
                reports: BTreeMap::new(),
                ramps: BTreeMap::new(),
                writer: Default::default(),
            }),
            entered: Notify::new(),
        }
    }

    pub(super) fn note_arrival(&self) {
        self.known.lock().own.add(Instant::now());
        self.entered.notify_one();
    }

    pub(super) fn own(&self) -> Load {
        let busy_seconds = busy_seconds();
        Load {
            arrivals: self.known.lock().own.count(Instant::now()),
            busy_seconds,
        }
    }

    /// A node that has not reported counts as one without visitors.
    pub(super) fn weights(&self, nodes: &[&Candidate]) -> Vec<u32> {
        let known = self.known.lock();
        let now = Instant::now();
        let entrance = |node: &&Candidate| {
            let (member, id) = (&node.member, node.member.id.as_str());
            // A report stands until the next is due, because its node goes on getting visitors too.
            let reported =
                |(load, at): &(Load, Instant)| Arrivals::new(load.arrivals, *at + INTERVAL);
            let arrivals = match member.is_self {
                true => Some(known.own),
                false => known.reports.get(id).map(reported),
            };
            let spare = if node.is_writer {
                known.writer.1.get()
            } else {
                1.0
            };
            Entrance {
                arrivals: arrivals.map_or(0.0, |it| it.count(now)),
                capacity: f64::from(member.weight()) * spare * known.ramps.get(id).unwrap_or(&1.0),
                is_own: member.is_self,
            }
        };
        entrance_weights(&Vec::from_iter(nodes.iter().map(entrance)))
    }
}

impl Known {
    /// `others` are the fit nodes beside the writer.
    fn update(
        &mut self,
        reports: BTreeMap<String, (Load, Instant)>,
        writer: Option<String>,
        others: &[String],
    ) {
        let usage = |node: &String| {
            let (before, then) = self.reports.get(node)?;
            let (after, now) = reports.get(node)?;
            let used = after.busy_seconds? - before.busy_seconds?;
            // A reboot starts the count anew.
            (used >= 0.0).then(|| used / (*now - *then).as_secs_f64())
        };
        let of_others = Vec::from_iter(others.iter().filter_map(usage));
        if self.writer.0 != writer {
            self.writer = (writer, WriterShare::default());
        } else if let Some(of_writer) = writer.as_ref().and_then(usage)
            && !of_others.is_empty()
        {
            let mean = of_others.iter().sum::<f64>() / of_others.len() as f64;
            self.writer.1.follow(of_writer, mean);
        }
        self.reports = reports;
    }
}

impl Forwarder {
    /// Never returns.
    pub(super) async fn keep_asking_for_loads(&self) {
        let loads = &self.balancing.loads;
        loop {
            loads.entered.notified().await;
            let responses = self.parts.rpc.call_all(METHOD, &(), INTERVAL).await;
            let now = Instant::now();
            let reports = (responses.into_iter())
                .filter_map(|(node, load)| Some((node.to_string(), (load.ok()?, now))));
            let others = (self.candidates().into_iter())
                .filter(|it| it.is_fit && !it.is_writer)
                .map(|it| it.member.id.to_string());
            let others = Vec::from_iter(others);
            let writer = self.writer();
            let ramps = self.balancing.ramps();
            {
                let mut known = loads.known.lock();
                known.update(reports.collect(), writer, &others);
                known.ramps = ramps.map(|(id, ramp)| (id.to_string(), ramp)).collect();
            }
            sleep(INTERVAL).await;
        }
    }
}

fn busy_seconds() -> Option<f64> {
    let times = fs::read_to_string(CPU_TIMES).ok()?;
    let used = times
        .lines()
        .find_map(|it| it.strip_prefix("usage_usec "))?;
    let cpus = thread::available_parallelism().ok()?.get();
    Some(used.parse::<f64>().ok()? / 1e6 / cpus as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writers_share_follows_only_times_that_are_known() {
        let start = Instant::now();
        let mut known = Loads::new().known.into_inner();
        let mut share_after = |second, writer: &str, times: [Option<f64>; 2]| {
            let load = |busy_seconds| Load {
                arrivals: 0.0,
                busy_seconds,
            };
            let at = start + Duration::from_secs(second);
            let reports = ["a", "b"].into_iter().zip(times);
            let reports = reports.map(|(node, time)| (node.to_owned(), (load(time), at)));
            known.update(reports.collect(), Some(writer.into()), &["b".into()]);
            known.writer.1.get()
        };
        assert_eq!(share_after(0, "a", [Some(10.0), Some(50.0)]), 1.0);
        let lowered = share_after(2, "a", [Some(12.0), Some(51.0)]);
        assert!(lowered < 0.9);
        assert_eq!(share_after(4, "a", [Some(14.0), Some(0.1)]), lowered);
        assert_eq!(share_after(6, "a", [Some(16.0), None]), lowered);
        assert_eq!(share_after(8, "b", [Some(18.0), Some(3.0)]), 1.0);
    }
}
