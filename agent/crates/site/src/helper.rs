//! Does what needs `CAP_NET_ADMIN` for the agent, which lacks that. Everything here blocks.
//!
//! The helper is this program in a transient unit. It leaves its result in a file below `/run`, which works on a full disk,
//! and is gone after a reboot, like the rules.

use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{self, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use basic_os::host::process::Process;
use basic_os::{atomic, paths};
use parking_lot::Mutex;
use rustix::thread::{CapabilitySet, capabilities};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::boot_rules;
use super::firewall::{Firewall, Listings};
use super::rules::{self, Admission, Rules};
use super::standstill::{self, Standstill};
use basic_os::host::units::run;

const DIRECTORY: &str = "/run/basic-agent-network";
/// It exists from before the rules are loaded until they are removed.
const STATE_FILE: &str = "rules.json";
const RESULT_FILE: &str = "result.json";
const KEEPER_UNIT: &str = "basic-agent-rules.service";
/// It runs the agent's binary through /proc, because an upgrade may have replaced the file.
const PROPERTIES: [&str; 5] = [
    "CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW CAP_SYS_PTRACE",
    "Description=Basic Agent: the kernel's rules for the site's ports",
    "DefaultDependencies=no",
    "NoNewPrivileges=yes",
    "TimeoutStartSec=20",
];
/// How often the keeper checks that its agent still runs, and tries again after a failure.
const TICK: Duration = Duration::from_secs(2);
/// How often it checks whether a frozen agent runs again.
const THAW_INTERVAL: Duration = Duration::from_millis(200);
/// The kernel announces changes. This is for an announcement that is lost.
const CHECK_INTERVAL: Duration = basic_os::unit::SAFETY_POLL;
const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The requests share one file for their results.
static ASKING: Mutex<()> = Mutex::new(());

#[derive(Serialize, Deserialize)]
enum Request {
    ListFirewall,
    Check(Rules),
    Remove,
    /// Keeps them in place until that agent has ended. They stay afterwards, so that visitors wait through its restart.
    /// While the agent is frozen, they refuse new visitors.
    Keep(Rules, Process),
}

#[derive(Serialize, Deserialize)]
struct State {
    keeper: Process,
    agent: Process,
    /// `None` until it has tried.
    outcome: Option<Result<(), String>>,
}

pub fn firewall() -> io::Result<Firewall> {
    Firewall::of(&ask(Request::ListFirewall)?)
}

/// Ends `validity` when the keeper has seen any of the kernel's rules change, or a firewall's saved rules do.
pub(super) fn follow_firewall(validity: &mut basic_os::host::signals::Validity) {
    validity.follow_unit_files();
    validity.follow_path(&file(STATE_FILE));
    validity.follow_path("/etc/nftables.conf".as_ref());
    for directory in ["/etc/firewalld/zones", "/etc/iptables", "/etc/ufw"] {
        validity.follow_entries(directory.as_ref(), |_| true);
    }
}

/// Fails unless this host can pass ports through.
pub fn check(rules: Rules) -> io::Result<()> {
    ask(Request::Check(rules))
}

/// Removes the rules, if this host has any.
pub fn remove() -> io::Result<()> {
    if !file(STATE_FILE).try_exists()? && !boot_rules::is_installed()? {
        return Ok(());
    }
    stop_keeper();
    ask(Request::Remove)
}

/// Starts the keeper of the rules unless it runs. Fails with the cause if they are not in place.
pub fn keep(rules: &Rules) -> io::Result<()> {
    let agent = Process::current().ok_or(io::ErrorKind::NotFound)?;
    let own_state = || {
        let json = paths::if_present(fs::read(file(STATE_FILE)))?;
        // Another release's keeper is replaced.
        let state = json.and_then(|json| serde_json::from_slice::<State>(&json).ok());
        io::Result::Ok(state.filter(|state| state.agent == agent && state.keeper.is_alive()))
    };
    if own_state()?.is_none() {
        stop_keeper();
        launch(
            &Request::Keep(rules.clone(), agent.clone()),
            &["--unit", KEEPER_UNIT],
        )?;
    }
    let began = Instant::now();
    while began.elapsed() < START_TIMEOUT {
        if let Some(outcome) = own_state()?.and_then(|state| state.outcome) {
            return outcome.map_err(io::Error::other);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(io::Error::other(format!(
        "their keeper has not reported; `journalctl -u {KEEPER_UNIT}` has its log"
    )))
}

/// The helper's own side: `basic-agent network-helper REQUEST`.
pub fn serve(request: &str) -> io::Result<()> {
    paths::create_dir_all(DIRECTORY, 0o700)?;
    match serde_json::from_str(request)? {
        Request::Keep(rules, agent) => keep_in_place(&rules, agent),
        request => atomic::replace(
            &file(RESULT_FILE),
            &serde_json::to_vec(&perform(request).map_err(|error| error.to_string()))?,
        ),
    }
}

/// A command that root has started needs no helper.
fn ask<T: DeserializeOwned>(request: Request) -> io::Result<T> {
    if capabilities(None)?
        .effective
        .contains(CapabilitySet::NET_ADMIN)
        || std::env::var_os("STATE_DIRECTORY").is_none()
    {
        return Ok(serde_json::from_value(perform(request)?)?);
    }
    let _asking = ASKING.lock();
    launch(&request, &["--service-type=oneshot"])?;
    serde_json::from_slice::<Result<T, String>>(&fs::read(file(RESULT_FILE))?)?
        .map_err(io::Error::other)
}

fn perform(request: Request) -> io::Result<serde_json::Value> {
    match request {
        Request::ListFirewall => return Ok(serde_json::to_value(Listings::read()?)?),
        Request::Check(rules) => rules.check()?,
        Request::Remove => rules::remove()
            .and_then(|()| paths::if_present(fs::remove_file(file(STATE_FILE))).map(drop))?,
        Request::Keep(..) => unreachable!("the keeper has a unit of its own"),
    }
    Ok(serde_json::Value::Null)
}

fn keep_in_place(rules: &Rules, agent: Process) -> io::Result<()> {
    let mut state = State {
        keeper: Process::current().ok_or(io::ErrorKind::NotFound)?,
        agent,
        outcome: None,
    };
    let report = |state: &State| atomic::replace(&file(STATE_FILE), &serde_json::to_vec(state)?);
    report(&state)?;
    let (sender, changes) = mpsc::sync_channel(1);
    for (name, arguments) in [
        ("nft", &["monitor", "ruleset"][..]),
        ("ip", &["monitor", "rule", "route"]),
    ] {
        let sender = sender.clone();
        thread::spawn(move || {
            loop {
                // `ensure` reports a program that does not work.
                let _ = announce_changes(name, arguments, &sender);
                let _ = sender.try_send(());
                thread::sleep(TICK);
            }
        });
    }
    let mut listing = None;
    let mut checked = Instant::now();
    let mut has_changed = false;
    let (mut standstill, mut admission) = (Standstill::default(), Admission::Diverted);
    while state.agent.is_alive() {
        let is_frozen = standstill.observe(standstill::counters(state.agent.pid), Instant::now());
        let wanted = if is_frozen {
            Admission::Refused
        } else {
            Admission::Diverted
        };
        if std::mem::replace(&mut admission, wanted) != wanted {
            (listing, has_changed) = (None, true);
        }
        if has_changed || state.outcome != Some(Ok(())) || checked.elapsed() > CHECK_INTERVAL {
            checked = Instant::now();
            state.outcome = Some(
                rules
                    .ensure(admission, &mut listing)
                    .and_then(|()| rules.install_for_boot())
                    .map_err(|error| error.to_string()),
            );
            report(&state)?;
            thread::sleep(POLL_INTERVAL);
        }
        let pause = if is_frozen { THAW_INTERVAL } else { TICK };
        has_changed = changes.recv_timeout(pause).is_ok();
    }
    Ok(())
}

/// systemd ends the program together with the keeper.
fn announce_changes(
    name: &str,
    arguments: &[&str],
    changes: &mpsc::SyncSender<()>,
) -> io::Result<()> {
    let mut monitor = rules::program(name)?
        .args(arguments)
        .command()
        .stdout(Stdio::piped())
        .spawn()?;
    let output = monitor.stdout.take().expect("it is piped");
    for _ in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        // One announcement that is waiting stands for any number.
        let _ = changes.try_send(());
    }
    monitor.wait().map(drop)
}

fn launch(request: &Request, options: &[&str]) -> io::Result<()> {
    let binary = format!("/proc/{}/exe", process::id());
    let request = serde_json::to_string(request)?.replace('$', "$$");
    let mut words = [&["systemd-run", "--quiet", "--collect"], options].concat();
    words.extend(
        PROPERTIES
            .iter()
            .flat_map(|property| ["--property", property]),
    );
    words.extend([&binary, "network-helper", &request]);
    run(&words).map(drop).map_err(io::Error::other)
}

/// This fails if there is none. One that goes on running makes the start of the next fail, and ends with its agent.
fn stop_keeper() {
    let _ = run(&["systemctl", "stop", KEEPER_UNIT]);
}

fn file(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(name)
}
