//! Tells the watcher whose process has caused an event.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use basic_agent_app::service::JOB_VARIABLE;
use basic_os::host::process::Process;

use super::protocol::Scope;
use crate::inspect::service::Service;
use crate::system::cron;
use crate::update;

#[derive(Default)]
pub(super) struct Writers {
    /// The processes that have written in this period, by their ids. `None` is another program's.
    known: HashMap<i32, Option<Writer>>,
    /// The same for those that have started in this period, and in the one before.
    started: [HashMap<i32, Option<Writer>>; 2],
    /// Whether a process serves no request, in the same two periods.
    bystanders: [HashMap<i32, bool>; 2],
}

#[derive(Clone)]
pub(super) struct Writer {
    /// The unit or the program, in words.
    pub(super) name: String,
    pub(super) kind: WriterKind,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum WriterKind {
    App,
    /// A process that has exited unidentified, and whose file has the app's owner.
    Unknown,
    /// A job or a command of the app, unless the file is a server's.
    LaunchedByAgent,
    Deployment,
}

impl Writers {
    pub(super) fn begin_period(&mut self) {
        self.known.clear();
        self.started.swap(0, 1);
        self.started[0].clear();
        self.bystanders.swap(0, 1);
        self.bystanders[0].clear();
    }

    /// Call this when the scope has changed.
    pub(super) fn forget_known(&mut self) {
        self.known.clear();
    }

    /// A short program has often exited before its events are read, so it is identified when it starts.
    pub(super) fn note_start(&mut self, pid: i32, scope: &Scope) {
        self.known.remove(&pid);
        let process = Process::of(pid.cast_unsigned());
        let writer = process.as_ref().and_then(|it| writer_of(it, scope));
        // A process that the agent has just started still has the agent's name and variables, so it is judged again later.
        let is_bystander = (process.zip(writer.as_ref()))
            .is_some_and(|(process, writer)| is_command(&process, writer.as_ref(), scope));
        for period in &mut self.bystanders {
            period.remove(&pid);
        }
        self.bystanders[0].extend(is_bystander.then_some((pid, true)));
        self.started[0].extend(writer.map(|writer| (pid, writer)));
    }

    /// Whether a process certainly serves no request: it is a command that runs by itself, or the agent.
    pub(super) fn is_bystander(&mut self, pid: i32, scope: &Scope) -> bool {
        if let Some(known) = self.bystanders.iter().find_map(|period| period.get(&pid)) {
            return *known;
        }
        let found = self
            .identify(pid, scope)
            .zip(Process::of(pid.cast_unsigned()));
        let is_bystander = found.is_some_and(|(writer, process)| {
            writer.is_none() && process.name == "basic-agent"
                || is_command(&process, writer.as_ref(), scope)
        });
        self.bystanders[0].insert(pid, is_bystander);
        is_bystander
    }

    /// The inner `None` is another program's process, and the outer one a process of which nothing is known.
    pub(super) fn identify(&mut self, pid: i32, scope: &Scope) -> Option<Option<Writer>> {
        // The kernel gives 0 for a process outside this host's namespace.
        if pid == 0 {
            return Some(None);
        } else if let Some(known) = self.known.get(&pid) {
            return Some(known.clone());
        }
        let running = Process::of(pid.cast_unsigned()).and_then(|process| {
            let writer = writer_of(&process, scope)?;
            Some(writer.filter(|writer| {
                writer.kind != WriterKind::LaunchedByAgent || !is_agents_own(&process)
            }))
        });
        let writer = running.or_else(|| {
            self.started
                .iter()
                .find_map(|writers| writers.get(&pid))
                .cloned()
        })?;
        self.known.insert(pid, writer.clone());
        Some(writer)
    }
}

/// The inner `None` is another program's process, and the outer one a process that has exited meanwhile.
fn writer_of(process: &Process, scope: &Scope) -> Option<Option<Writer>> {
    let writer = |name: &str, kind| {
        Some(Writer {
            name: name.to_owned(),
            kind,
        })
    };
    let is_accounts = |process: &Process| {
        process
            .user()
            .is_some_and(|user| scope.users.contains(&user))
    };
    Some(match process.unit() {
        Some(unit) if unit == update::UNIT => writer(&unit, WriterKind::Deployment),
        Some(unit) if scope.units.contains(&unit) => writer(&unit, WriterKind::App),
        Some(unit) if scope.schedulers.contains(&unit) && is_accounts(process) => {
            writer(&unit, WriterKind::App)
        }
        Some(unit) if unit == scope.agent_unit => {
            writer("a command or a job of the app", WriterKind::LaunchedByAgent)
        }
        None if !process.is_alive() => return None,
        _ if is_listed(process, scope) => writer(&process.name, WriterKind::App),
        _ => None,
    })
}

/// Whether it is one of the app's processes without a unit, or descends from one.
fn is_listed(process: &Process, scope: &Scope) -> bool {
    let has = |process: &Process| scope.processes.contains(&process.pid);
    !scope.processes.is_empty() && (has(process) || process.ancestors().any(|it| has(&it)))
}

/// Whether a person or a schedule has started it. A request may wait for any other process, such as a worker or a container.
fn is_command(process: &Process, writer: Option<&Writer>, scope: &Scope) -> bool {
    let is_job = || process.environment().iter().any(|it| it.0 == JOB_VARIABLE);
    // Without PAM, a login session stays in sshd's unit.
    let is_command = match process.unit().filter(|unit| unit != "ssh.service") {
        None => writer.is_none() && !process.has_other_namespace("mnt"),
        Some(unit) if scope.units.contains(&unit) => false,
        Some(unit) if unit == scope.agent_unit => is_job(),
        // A daemon has left the cron that started it.
        Some(unit) if unit == cron::UNIT => process.ancestors().any(|it| it.name == "cron"),
        Some(unit) => scope.schedulers.contains(&unit) || writer.is_none() && runs_once(&unit),
    };
    is_command
        && !is_listed(process, scope)
        && !process.has_other_namespace("pid")
        && process.is_alive()
}

/// Whether `systemd-run` has made the unit, or the team has written it for a task. Asking systemd could delay the responses.
fn runs_once(unit: &str) -> bool {
    let file = Path::new("/etc/systemd/system").join(unit);
    Path::new("/run/systemd/transient").join(unit).exists()
        || fs::read_to_string(file).is_ok_and(|text| leaves_no_process(&text))
}

fn leaves_no_process(unit_file: &str) -> bool {
    let has = |start: &str| unit_file.lines().any(|it| it.trim().starts_with(start));
    has("Type=oneshot") && !has("RemainAfterExit") && !has("KillMode")
}

/// Whether it is the agent, a helper that the agent has started as /proc/self/exe, or a server. A process that is just
/// starting still has its parent's name.
fn is_agents_own(process: &Process) -> bool {
    matches!(&*process.name, "basic-agent" | "exe") || Service::of_program(&process.name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_unit_that_ends_with_its_command_is_a_task() {
        for (settings, expected) in [
            ("Type=oneshot\nUser=shop", true),
            ("Type=oneshot\nRemainAfterExit=yes", false),
            ("Type=oneshot\nKillMode=process", false),
            ("#Type=oneshot", false),
            ("Type=forking", false),
        ] {
            let text = format!("[Service]\n{settings}\nExecStart=/usr/local/bin/import\n");
            assert_eq!(leaves_no_process(&text), expected, "{settings}");
        }
    }
}
