//! Ends the copies of a unit's program that run outside the unit, and would keep it from starting. Everything here blocks.
//!
//! Habit starts them on a standby. `pm2 ls`, for example, leaves a daemon behind, to which the unit would later hand the app.
//! Only a process of the unit's own account counts, and none that another service has launched.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use basic_os::account::Account;
use basic_os::host::process::Process;
use basic_os::host::sockets::tcp_holder;
use basic_os::host::units::{full_name, property, unit_of};
use basic_os::paths::{self, if_present};
use basic_os::process::stop_all;
use tracing::warn;

/// A process's start time is derived from the time of the boot, which has whole seconds.
const START_TOLERANCE: Duration = Duration::from_secs(2);

/// Ends the strays that the unit's PID file names, or that listen on the app's `port`, with their children.
pub(super) fn end(unit: &str, port: Option<u16>) -> io::Result<()> {
    let mut found = Vec::from_iter(named_by(property(unit, "PIDFile").as_ref())?);
    if let Some(port) = port {
        let addresses = [
            SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            SocketAddr::from((Ipv6Addr::LOCALHOST, port)),
        ];
        found.extend(addresses.into_iter().find_map(tcp_holder));
    }
    let own = Process::current().and_then(|agent| agent.unit());
    let is_outside = |process: &Process| {
        let is_placed = process
            .unit()
            .is_some_and(|its| its == full_name(unit) || Some(&its) == own.as_ref());
        !is_placed && ![1, std::process::id()].contains(&process.pid) && unit_of(process).is_none()
    };
    found.retain(is_outside);
    if found.is_empty() {
        return Ok(());
    }
    let user = match property(unit, "User").as_str() {
        "" => Some(0),
        name => Account::find(name)?.map(|account| account.user),
    };
    let all = Process::all();
    for stray in found
        .iter()
        .filter(|process| user.is_some() && process.user() == user)
    {
        warn!(unit, process = %stray, "stopping a copy that runs outside its unit");
        stop_all(&Process::family(stray.pid, &all));
    }
    Ok(())
}

/// The process that has written a PID file. Its number may have been reused since, and the file's owner may write any number.
fn named_by(file: &Path) -> io::Result<Option<Process>> {
    if !file.is_absolute() {
        return Ok(None);
    }
    let Some(opened) = if_present(paths::open(file))? else {
        return Ok(None);
    };
    let found = opened.metadata()?;
    let written = found.modified()? + START_TOLERANCE;
    let text = io::read_to_string(io::Read::take(opened, 32))?;
    let process = text.trim().parse().ok().and_then(Process::of);
    Ok(process.filter(|process| {
        process.user() == Some(found.uid())
            && process.start_time().is_some_and(|start| start <= written)
    }))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_pid_file_names_no_process_that_has_started_after_it_was_written() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("app.pid");
        let named = || named_by(&file).unwrap().map(|process| process.pid);
        assert_eq!(named(), None);
        fs::write(&file, format!("{}\n", std::process::id())).unwrap();
        assert_eq!(named(), Some(std::process::id()));
        let earlier = SystemTime::now() - Duration::from_secs(86_400);
        File::open(&file).unwrap().set_modified(earlier).unwrap();
        assert_eq!(named(), None);
    }
}
