//! The one listener to systemd's signals.
//!
//! It uses the manager's private socket, as root's `systemctl` does, because a server may lack a D-Bus daemon. systemd
//! sends every signal there without a subscription. Another user cannot connect, and polls.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write as _;
use std::sync::{LazyLock, Once};
use std::thread;
use std::time::Duration;

use tokio::sync::watch;
use tracing::{debug, warn};

use super::bus::{self, Signal, State};

/// systemd closes the connection when an upgrade executes it anew.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// Transient units come and go without end.
const UNITS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Signals {
    pub(super) is_connected: bool,
    /// The changes so far. Each of the other numbers is its value at some change.
    pub(super) count: u64,
    /// The last one after which anything may differ.
    reloaded: u64,
    /// The last one by which a unit became active, or ceased to be.
    started_or_stopped: u64,
    /// The state and the last change of each unit, by its path on the bus.
    units: HashMap<String, (State, u64)>,
}

/// The first call starts the listener.
pub(super) fn signals() -> &'static watch::Sender<Signals> {
    static SIGNALS: LazyLock<watch::Sender<Signals>> = LazyLock::new(watch::Sender::default);
    static START: Once = Once::new();
    START.call_once(|| {
        let thread = thread::Builder::new().name("systemd signals".to_owned());
        if let Err(error) = thread.spawn(|| keep_listening(&SIGNALS)) {
            warn!(%error, "cannot listen to systemd, so its units are polled");
        }
    });
    &SIGNALS
}

/// As sd_bus_path_encode(3) makes it.
pub(super) fn bus_path(unit: &str) -> String {
    let mut path = "/org/freedesktop/systemd1/unit/".to_owned();
    for (index, byte) in unit.bytes().enumerate() {
        if byte.is_ascii_alphabetic() || byte.is_ascii_digit() && index > 0 {
            path.push(byte.into());
        } else {
            let _ = write!(path, "_{byte:02x}");
        }
    }
    path
}

fn keep_listening(signals: &watch::Sender<Signals>) {
    let mut backoff = RETRY_MIN;
    loop {
        let Err(error) = listen(signals);
        debug!(%error,
            "systemd sends no signals, so its units are polled"
        );
        let was_connected =
            signals.send_if_modified(|signals| std::mem::take(&mut signals.is_connected));
        backoff = if was_connected {
            RETRY_MIN
        } else {
            (2 * backoff).min(crate::unit::SAFETY_POLL)
        };
        thread::sleep(backoff);
    }
}

fn listen(signals: &watch::Sender<Signals>) -> std::io::Result<!> {
    let mut socket = bus::connect()?;
    signals.send_modify(|signals| {
        signals.is_connected = true;
        signals.note_reload();
    });
    loop {
        match bus::receive(&mut socket)? {
            Signal::Reload => signals.send_modify(Signals::note_reload),
            Signal::Unit(path, state) => {
                signals.send_if_modified(|signals| signals.note_state(&path, state));
            }
            Signal::Other => {}
        }
    }
}

impl Signals {
    pub(super) fn has_news(&self, since: u64, units: &BTreeSet<String>, follows_all: bool) -> bool {
        let has_changed = |unit| self.units.get(unit).is_some_and(|(_, last)| *last > since);
        self.reloaded > since
            || follows_all && self.started_or_stopped > since
            || units.iter().any(has_changed)
    }

    fn note_reload(&mut self) {
        self.count += 1;
        self.reloaded = self.count;
    }

    /// Returns whether it is news. Asking about an inactive unit loads it, which must not end the answer's validity.
    fn note_state(&mut self, path: &str, state: State) -> bool {
        let is_followed = ["_2eservice", "_2esocket", "_2etimer"]
            .iter()
            .any(|suffix| path.ends_with(suffix));
        let before = self.units.get(path).map(|(state, _)| state);
        if !is_followed || state.since == 0 || before == Some(&state) {
            return false;
        }
        self.count += 1;
        if before.is_some_and(|earlier| earlier.is_active) != state.is_active {
            self.started_or_stopped = self.count;
        }
        if self.units.len() >= UNITS_MAX {
            self.units.clear();
            self.note_reload();
        }
        self.units.insert(path.to_owned(), (state, self.count));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_concerns_its_own_unit_and_only_once() {
        let shop = bus_path("2shop-1@a.service");
        assert!(shop.ends_with("/_32shop_2d1_40a_2eservice"), "{shop}");
        let followed = BTreeSet::from([shop.clone()]);
        let state = |is_active, since| State { is_active, since };
        let mut signals = Signals::default();

        assert!(!signals.note_state(&shop, state(false, 0)));
        assert!(!signals.note_state(&bus_path("session-1.scope"), state(true, 1)));
        assert!(signals.note_state(&bus_path("oneshot.service"), state(false, 1)));
        assert!(!signals.has_news(0, &followed, true));

        assert!(signals.note_state(&bus_path("other.service"), state(true, 2)));
        assert!(signals.has_news(0, &followed, true) && !signals.has_news(0, &followed, false));

        assert!(signals.note_state(&shop, state(true, 3)));
        assert!(signals.has_news(0, &followed, false));
        assert!(!signals.note_state(&shop, state(true, 3)));

        let count = signals.count;
        assert!(!signals.has_news(count, &followed, true));
        signals.note_reload();
        assert!(signals.has_news(count, &BTreeSet::new(), false));
    }
}
