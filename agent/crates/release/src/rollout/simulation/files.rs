//! A model of the deliveries of one shared file with `restart = true`, and of their undo.
//!
//! The order and the abort are the product's, and each restart is a rollout of the product's machine.

use std::time::{Duration, Instant};

use super::world::World;
use crate::files::order::{self, REPEATS_MAX, Turn, Witness};
use crate::rollout::Kind;

/// How long a host waits for one before it that has failed without aborting the version. The product waits longer.
const ORDER_TIMEOUT: Duration = Duration::from_secs(60);

/// One version of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct File {
    number: u32,
    /// The app behaves like this bad release with it.
    fault: Option<&'static str>,
}

/// The versions that the cluster knows.
#[derive(Debug, Default)]
pub(super) struct Versions {
    pub(super) released: File,
    previous: File,
    count: u32,
}

/// One host's delivery.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    pub(super) on_disk: File,
    applied: File,
    /// The last version that it has applied or given up.
    reported: File,
    /// The highest number that it can no longer abort.
    passed: u32,
    repeats: u32,
    waiting_since: Option<Instant>,
    restart: Option<Restart>,
}

#[derive(Debug)]
struct Restart {
    coordinator: usize,
    version: File,
    /// The writer's term when it began.
    term: Option<u64>,
    /// How the version has failed, if this restart returns to the old file.
    failure: Option<Failure>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Failure {
    Crashed,
    Erring,
    Interrupted,
}

impl File {
    /// The fault `errors-if-faulty` shows only on a faulty host, so other hosts may have applied the version before.
    pub(super) fn fault(self, is_faulty: bool) -> Option<&'static str> {
        match self.fault {
            Some("errors-if-faulty") => is_faulty.then_some("errors"),
            fault => fault,
        }
    }
}

impl Versions {
    pub(super) fn is_newest_released(&self) -> bool {
        self.released.number == self.count
    }
}

impl Delivery {
    /// An agent that starts writes the released version before the app runs.
    fn of(version: File) -> Self {
        Self {
            on_disk: version,
            applied: version,
            reported: version,
            passed: version.number,
            ..Self::default()
        }
    }

    pub(super) fn is_done(&self, versions: &Versions) -> bool {
        self.restart.is_none() && self.reported == versions.released
    }
}

impl World {
    pub(super) fn release_file(&mut self, fault: Option<&'static str>) {
        self.files.count += 1;
        let number = self.files.count;
        self.files.previous = std::mem::replace(&mut self.files.released, File { number, fault });
    }

    pub(super) fn deliver_file(&mut self, host: usize) {
        if !self.hosts[host].is_started {
            self.hosts[host].delivery = Delivery::of(self.files.released);
            return;
        }
        let has_ended = |restart: &mut Restart| !self.coordinators[restart.coordinator].is_active();
        let delivery = &mut self.hosts[host].delivery;
        if let Some(restart) = delivery.restart.take_if(has_ended) {
            self.end_restart(host, &restart);
        } else if delivery.restart.is_none() && delivery.reported != self.files.released {
            self.begin_delivery(host);
        }
    }

    fn begin_delivery(&mut self, host: usize) {
        let version = self.files.released;
        let delivery = &mut self.hosts[host].delivery;
        if delivery.on_disk == version {
            (delivery.applied, delivery.reported) = (version, version);
            delivery.waiting_since = None;
            return;
        }
        let is_fresh = version.number > delivery.passed;
        let turn = self.turn(host);
        if is_fresh && self.store[0].state.is_active() {
            return;
        }
        let name = &self.hosts[host].name;
        let is_due = order::may_apply(name, Some(turn), &self.witnesses(host, version));
        let delivery = &mut self.hosts[host].delivery;
        let deadline = *delivery.waiting_since.get_or_insert(self.now) + ORDER_TIMEOUT;
        if is_fresh && !is_due && self.now < deadline {
            return;
        }
        (delivery.on_disk, delivery.waiting_since) = (version, None);
        let is_tried = is_fresh && turn != Turn::AfterAnother;
        let kind = if is_tried { Kind::File } else { Kind::Restart };
        self.restart_for_file(host, kind, version, None);
    }

    fn restart_for_file(
        &mut self,
        host: usize,
        kind: Kind,
        version: File,
        failure: Option<Failure>,
    ) {
        self.hosts[host].delivery.restart = Some(Restart {
            coordinator: self.coordinators.len(),
            version,
            term: self.working_term(),
            failure,
        });
        self.start_rollout(host, kind, &[host]);
    }

    fn end_restart(&mut self, host: usize, restart: &Restart) {
        let version = restart.version;
        let machine = &self.coordinators[restart.coordinator].machine;
        let is_fresh = version.number > self.hosts[host].delivery.passed;
        if restart.failure.is_none() && is_fresh && machine.record().error.is_some() {
            let failure = if restart.term.is_none() || self.working_term() != restart.term {
                Failure::Interrupted
            } else if machine.has_more_errors() {
                Failure::Erring
            } else {
                Failure::Crashed
            };
            let delivery = &mut self.hosts[host].delivery;
            delivery.on_disk = delivery.applied;
            return self.restart_for_file(host, Kind::Restart, version, Some(failure));
        }
        let aborts = restart.failure.is_some_and(|failure| {
            let is_conclusive =
                order::is_conclusive(Some(self.turn(host)), failure == Failure::Erring);
            order::aborts(is_conclusive, &self.witnesses(host, version))
        });
        let delivery = &mut self.hosts[host].delivery;
        if restart.failure == Some(Failure::Interrupted) && delivery.repeats < REPEATS_MAX {
            delivery.repeats += 1;
            return;
        }
        (delivery.reported, delivery.repeats) = (version, 0);
        if restart.failure.is_none() {
            delivery.applied = version;
        }
        if !aborts {
            delivery.passed = delivery.passed.max(version.number);
        } else if self.files.released == version {
            self.files.released = self.files.previous;
        }
    }

    fn turn(&self, host: usize) -> Turn {
        match self.is_app_on_writer {
            true if self.is_writer(host) => Turn::First,
            true => Turn::AfterAnother,
            false => Turn::InOrder,
        }
    }

    /// A host whose app is down has tested nothing.
    fn witnesses(&self, host: usize, version: File) -> Vec<Witness<'_>> {
        let own = &self.hosts[host].name;
        let others = self.hosts.iter();
        let others = others.filter(|other| {
            let is_pending = !other.delivery.is_done(&self.files);
            let is_healthy =
                self.is_app_on_writer && other.app.is_none() || other.is_ready(self.now);
            other.is_started && other.name != *own && (is_healthy || is_pending)
        });
        Vec::from_iter(others.map(|other| Witness {
            node: &other.name,
            has_applied: other.delivery.applied == version,
        }))
    }
}
