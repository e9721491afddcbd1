//! Refuses a system on which the node would not work, before anything changes. The manual's `reference/platforms.md` lists these
//! limits.

use std::fs;
use std::path::Path;

use basic_agent_config::Config;
use basic_os::account::Names;
use basic_os::{paths, unit};

use crate::Operator;
use crate::error::{Error, Obstacles, Refusal, Result, about};

/// The unit names its program without a path, and uses the set of system calls `@system-service`.
const SYSTEMD_MIN: u32 = 239;
/// The agent asks `systemd-analyze --base-time` when a timer is due.
const SYSTEMD_MIN_FOR_CALENDARS: u32 = 244;
const SELINUX_MODE: &str = "/sys/fs/selinux/enforce";

/// What the node needs of this host, and what the host has.
#[derive(Default)]
struct Facts {
    is_service: bool,
    /// `None` unless the node uses systemd.
    systemd: Option<u32>,
    /// The timers with `OnCalendar=` that the agent is to follow.
    calendar_timers: Vec<String>,
    /// The node has a Compose project, and the kernel lacks a system call for that.
    lacks_container_calls: bool,
    is_compose_a_snap: bool,
}

/// Changes nothing.
pub fn check(settings: &Config, is_service: bool, output: &mut dyn Operator) -> Result<()> {
    let mode = paths::if_present(fs::read_to_string(SELINUX_MODE));
    if mode
        .map_err(about(SELINUX_MODE.as_ref()))?
        .is_some_and(|it| it.trim() == "1")
    {
        output.remark("warning: SELinux is in enforcing mode, in which the agent is untested; try the set-up on a copy of this host first");
    }
    let mut obstacles = Obstacles::default();
    for (what, next) in Facts::of(settings, is_service)?.refusals() {
        obstacles.extend(vec![Refusal::new(what, next)]);
    }
    obstacles.check()
}

/// The group of this host's administrators, if it is not the default of `[api] admin_group`.
pub fn other_admin_group() -> Option<&'static str> {
    let groups = Names::groups();
    (groups.id("sudo").is_none() && groups.id("wheel").is_some()).then_some("wheel")
}

impl Facts {
    fn of(settings: &Config, is_service: bool) -> Result<Self> {
        let unknown =
            |error: &dyn std::fmt::Display| Error::Failed(format!("cannot ask systemd: {error}"));
        let mut calendar_timers = Vec::new();
        for timer in settings
            .units()
            .into_iter()
            .filter(|it| it.ends_with(".timer"))
        {
            if !unit::property(timer, "TimersCalendar")
                .map_err(|it| unknown(&it))?
                .is_empty()
            {
                calendar_timers.push(timer.to_owned());
            }
        }
        let systemd = (is_service || !calendar_timers.is_empty()).then(basic_os::systemd::version);
        let compose = settings.compose.as_ref();
        let program = compose.and_then(|it| it.command.first());
        Ok(Self {
            is_service,
            systemd: systemd.transpose().map_err(|it| unknown(&it))?,
            calendar_timers,
            lacks_container_calls: compose.is_some() && !has_container_calls(),
            is_compose_a_snap: program.is_some_and(|it| is_snap(it.as_ref())),
        })
    }

    /// Each is a cause and its remedy.
    fn refusals(&self) -> Vec<(String, String)> {
        let mut refusals = Vec::new();
        let older_than = |needed: u32| self.systemd.filter(|version| *version < needed);
        if let Some(version) = older_than(SYSTEMD_MIN).filter(|_| self.is_service) {
            refusals.push((
                format!(
                    "this host has systemd {version}, and --service needs {SYSTEMD_MIN} or later"
                ),
                "upgrade the system".to_owned(),
            ));
        }
        if let Some(version) = older_than(SYSTEMD_MIN_FOR_CALENDARS) {
            refusals.extend(self.calendar_timers.iter().map(|timer| {
                (
                    format!("the agent cannot follow the calendar of {timer} with systemd {version}, which needs {SYSTEMD_MIN_FOR_CALENDARS} or later"),
                    format!("replace {timer} by a crontab line, which becomes a job"),
                )
            }));
        }
        if self.lacks_container_calls {
            refusals.push((
                "a Compose project needs Linux 5.6 or later, and this kernel lacks openat2 or pidfd_open".to_owned(),
                "install a newer kernel".to_owned(),
            ));
        }
        if self.is_compose_a_snap && self.is_service {
            refusals.push((
                "Docker is a snap, whose launcher does not run in the service's sandbox".to_owned(),
                "install Docker and Compose from your distribution's packages or from Docker's own"
                    .to_owned(),
            ));
        }
        refusals
    }
}

/// A snap's commands are links to its launcher.
fn is_snap(program: &Path) -> bool {
    program.starts_with("/snap")
        || program
            .canonicalize()
            .is_ok_and(|it| it.ends_with("bin/snap"))
}

/// Distributions add system calls to older kernels, so the version would not tell.
#[cfg(target_os = "linux")]
fn has_container_calls() -> bool {
    use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
    use rustix::io::Errno;
    use rustix::process::{PidfdFlags, getpid, pidfd_open};

    let opened = openat2(
        CWD,
        "/",
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::empty(),
    );
    let calls = [opened, pidfd_open(getpid(), PidfdFlags::empty())];
    !calls.iter().any(|call| matches!(call, Err(Errno::NOSYS)))
}

#[cfg(not(target_os = "linux"))]
fn has_container_calls() -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn causes(facts: &Facts) -> Vec<String> {
        facts.refusals().into_iter().map(|(what, _)| what).collect()
    }

    #[test]
    fn each_refusal_names_the_version_that_is_needed() {
        let mut facts = Facts {
            is_service: true,
            systemd: Some(219),
            calendar_timers: vec!["mail.timer".to_owned()],
            lacks_container_calls: true,
            is_compose_a_snap: true,
        };
        let found = causes(&facts);
        assert_eq!(found.len(), 4);
        for (cause, needed) in found.iter().zip(["239", "244", "5.6", "snap"]) {
            assert!(cause.contains(needed), "{cause}");
        }
        facts = Facts {
            is_service: true,
            systemd: Some(239),
            ..Facts::default()
        };
        assert!(causes(&facts).is_empty());
        facts.calendar_timers.push("mail.timer".to_owned());
        assert_eq!(causes(&facts).len(), 1);
        facts.systemd = Some(244);
        assert!(causes(&facts).is_empty());
    }

    #[test]
    fn a_snap_is_known_by_its_path() {
        assert!(is_snap("/snap/bin/docker".as_ref()) && !is_snap("/bin/sh".as_ref()));
    }
}
