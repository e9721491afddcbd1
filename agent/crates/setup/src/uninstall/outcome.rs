//! Checks that the plain server works. `systemctl start` also succeeds for a program that exits a moment later.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::host::Host;
use crate::steps::{Entry, Step};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// In so many polls in a row, all units must run.
const STABLE_POLLS: u32 = 8;
/// A unit may need a few restarts until its database accepts connections.
const POLLS_MAX: u32 = 80;

/// The units that undoing these entries starts on the writer.
pub(super) fn started_by(entries: &[Entry]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for entry in entries {
        match &entry.step {
            Step::TakeUnits(step) => names.extend(
                step.units
                    .iter()
                    .filter(|unit| unit.was_running)
                    .map(|unit| unit.name.clone()),
            ),
            Step::MaskUnits(step) => names.extend(
                step.units
                    .iter()
                    .filter(|unit| unit.was_running)
                    .map(|unit| unit.name.clone()),
            ),
            _ => {}
        }
    }
    names
}

pub(super) fn await_running(
    host: &mut dyn Host,
    units: &BTreeSet<String>,
    sleep: impl Fn(Duration),
) -> Result<()> {
    let mut ended = BTreeSet::new();
    let mut stable_polls = 0;
    for _ in 0..POLLS_MAX {
        stable_polls += 1;
        for name in units {
            let unit = host.unit(name)?;
            if unit.is_loaded && unit.has_ended {
                ended.insert(name.as_str());
                stable_polls = 0;
            }
        }
        if stable_polls == STABLE_POLLS || units.is_empty() {
            return Ok(());
        }
        sleep(POLL_INTERVAL);
    }
    let names = Vec::from_iter(ended).join(" ");
    Err(Error::Failed(format!(
        "the agent is uninstalled, but the site may be down, because these units do not keep running: {names}\n  next: see `systemctl status {names}`, correct the cause, and start them"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::host::recorded::RecordedHost;

    #[test]
    fn a_unit_that_exits_after_its_start_is_an_error() {
        let mut host = RecordedHost::default();
        let units = ["shop.service", "deleted.service"]
            .map(str::to_owned)
            .into();
        host.add_unit("shop.service", false);
        await_running(&mut host, &units, drop).unwrap();
        host.add_unit("shop.service", false).has_ended = true;
        let error = await_running(&mut host, &units, drop).unwrap_err();
        assert!(error.to_string().contains("running: shop.service\n"));
    }
}
