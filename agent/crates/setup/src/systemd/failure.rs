//! Notices that the agent's unit cannot start, and finds systemd's reason.

use std::time::SystemTime;

use basic_os::{journal, unit};

use super::service::UNIT;
use crate::error::{Error, Result};
use crate::shown;

/// They hold the cause, and systemd's own lines about the exit.
const JOURNAL_LINES: usize = 8;

/// Fails if the unit has failed, or does not run, although it was started at `began`.
pub(crate) fn check(began: SystemTime) -> Result<()> {
    let property = |name| {
        let failed = |error| Error::Failed(format!("cannot ask systemd about {UNIT}: {error}"));
        unit::property(UNIT, name).map_err(failed)
    };
    // The job comes first, because the state is only final once there is none.
    let has_job = !property("Job")?.is_empty();
    if !has_stopped(&property("SubState")?, has_job) {
        return Ok(());
    }
    let lines = journal::last_lines(UNIT, began, JOURNAL_LINES);
    let lines = lines.unwrap_or_else(|error| vec![format!("its journal cannot be read: {error}")]);
    let lines = String::from_iter(lines.iter().map(|line| format!("\n    {}", shown(line))));
    Err(Error::Failed(format!(
        "the service has failed to start. systemd reports:{lines}\n  next: correct the cause, and repeat the command; `journalctl -u basic-agent` has the whole log"
    )))
}

/// With a pending job, a stopped unit is only about to start.
fn has_stopped(state: &str, has_job: bool) -> bool {
    state.contains("auto-restart") || !has_job && matches!(state, "failed" | "dead")
}

#[cfg(test)]
mod tests {
    use super::has_stopped;

    #[test]
    fn a_unit_that_is_about_to_start_has_not_failed() {
        assert!(!has_stopped("dead", true) && !has_stopped("start", true));
        assert!(!has_stopped("running", false));
        assert!(has_stopped("dead", false) && has_stopped("failed", false));
        assert!(has_stopped("auto-restart", false) && has_stopped("auto-restart-queued", true));
    }
}
