//! Starts, watches and stops a systemd service through `systemctl`.
//!
//! `systemctl start --wait` would need a D-Bus daemon, which servers may lack, so the end of a service is noticed
//! by that of its main process.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Pid;
use tokio::time::{sleep, timeout};

use crate::pidfd::Handle;
use crate::program::{Failure, Program};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long systemd may take to respond, and killed processes to exit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a fact is observed again although no signal has said that it changed.
pub const SAFETY_POLL: Duration = Duration::from_secs(15 * 60);

/// A service, and the sockets that would start it again.
#[derive(Clone, Debug)]
pub struct Unit {
    name: String,
    sockets: Vec<String>,
}

/// Some properties of a unit, as the `NAME=value` lines of `systemctl show`.
#[derive(Clone, Debug)]
pub struct Properties(pub(crate) String);

impl Properties {
    /// `names` are separated by commas. A unit that does not exist has properties too.
    pub async fn of(unit: &str, names: &str) -> io::Result<Self> {
        let words = ["show", "--property", names, "--", unit];
        Ok(Self(timeout(RESPONSE_TIMEOUT, call(&words)).await??))
    }

    /// The value of a property, or the empty text.
    pub fn get(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    /// `None` for `infinity`.
    pub fn duration(&self, name: &str) -> Option<Duration> {
        humantime::parse_duration(self.get(name)).ok()
    }

    /// The values of a property that has several lines.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let lines = self.0.lines().filter_map(|line| line.split_once('='));
        lines
            .filter(move |(key, _)| *key == name)
            .map(|(_, value)| value)
    }
}

impl Unit {
    pub async fn find(name: &str) -> Self {
        Self::try_find(name)
            .await
            .unwrap_or_else(|_| Self::triggered_by(name, ""))
    }

    /// Like [`Unit::find`], which leaves the sockets out if systemd does not respond.
    pub async fn try_find(name: &str) -> io::Result<Self> {
        Ok(Self::triggered_by(name, &query(name, "TriggeredBy").await?))
    }

    fn triggered_by(name: &str, triggers: &str) -> Self {
        let sockets = triggers
            .split_whitespace()
            .filter(|unit| unit.ends_with(".socket"));
        Self {
            name: name.to_owned(),
            sockets: sockets.map(str::to_owned).collect(),
        }
    }

    /// Returns its main process, or 0.
    pub(crate) async fn start(&self) -> io::Result<i32> {
        // The agent has a backoff of its own, so systemd's limit on starts must not apply.
        let _ = self.change(&["reset-failed"]).await;
        self.change(&["start"]).await?;
        Ok(query(&self.name, "MainPID").await?.parse().unwrap_or(0))
    }

    /// Its `ActiveState`, and its job if it has one.
    async fn state(&self) -> io::Result<String> {
        query(&self.name, "ActiveState,Job").await
    }

    /// Waits until it has ended without being restarted. Returns its exit code.
    pub(crate) async fn exit(&self) -> i32 {
        loop {
            let state = self.state().await.unwrap_or_default();
            if has_ended(&state) {
                return self.exit_code().await;
            } else if state == "active" {
                let _ = timeout(SAFETY_POLL, self.end_of_run()).await;
            }
            // systemd needs a moment to decide on a restart.
            sleep(POLL_INTERVAL / 2).await;
        }
    }

    /// Returns when the present run may have ended, and at once if that cannot be watched.
    async fn end_of_run(&self) {
        let Ok(run) = Properties::of(&self.name, "Id,InvocationID,MainPID").await else {
            return;
        };
        if let Some(Ok(main)) = run
            .get("MainPID")
            .parse()
            .ok()
            .and_then(Pid::from_raw)
            .map(Handle::open)
        {
            return main.exit().await;
        }
        // A service from an init script has no main process. systemd keeps this link for as long as a run lasts.
        let link = Path::new("/run/systemd/units").join(format!("invocation:{}", run.get("Id")));
        while link
            .read_link()
            .is_ok_and(|target| target.as_os_str() == run.get("InvocationID"))
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) async fn exit_code(&self) -> i32 {
        let Ok(ended) = Properties::of(&self.name, "ExecMainStatus,Result").await else {
            return 1;
        };
        // The unit may count other codes than 0 as a success.
        match ended.get("Result") {
            "success" => 0,
            _ => ended.get("ExecMainStatus").parse().unwrap_or(1).max(1),
        }
    }

    /// Keeps it from starting at boot.
    pub async fn disable(&self) -> io::Result<()> {
        timeout(4 * RESPONSE_TIMEOUT, self.change(&["disable"])).await?
    }

    /// Its own name, and those of its sockets.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.sockets.iter().chain([&self.name]).map(String::as_str)
    }

    /// Stops it in its own way, and kills it after `limit`.
    pub async fn stop(&self, limit: Duration) {
        if !matches!(timeout(limit, self.request_stop()).await, Ok(Ok(()))) {
            self.kill().await;
        }
    }

    pub(crate) async fn kill(&self) {
        let killing = async {
            self.request_kill().await;
            self.await_stop().await
        };
        let _ = timeout(RESPONSE_TIMEOUT, killing).await;
    }

    /// Kills its processes, but lets `ExecStopPost=` clean up after them. It does not wait for that.
    async fn request_kill(&self) {
        // With a stop job queued, `Restart=` does not start it again.
        let _ = self.change(&["stop", "--no-block"]).await;
        // A paused app cannot exit, so the cleanup cannot begin between the query and the kill.
        self.signal_all("STOP").await;
        let is_cleaning_up = self.is_only_cleaning_up().await;
        self.signal_all(if is_cleaning_up { "CONT" } else { "KILL" })
            .await;
    }

    /// Whether `ExecStopPost=` runs, and systemd has left no process of the app.
    async fn is_only_cleaning_up(&self) -> bool {
        let unit = Properties::of(&self.name, "SubState,KillMode,SendSIGKILL").await;
        unit.is_ok_and(|unit| {
            unit.get("SubState") == "stop-post"
                && matches!(unit.get("KillMode"), "control-group" | "mixed")
                && unit.get("SendSIGKILL") == "yes"
        })
    }

    async fn signal_all(&self, signal: &str) {
        let _ = call(&["kill", "--signal", signal, "--", &self.name]).await;
    }

    /// It does not wait for the sockets, because a host that shuts down stops them only after the agent. A socket with a
    /// queued stop job starts nothing.
    async fn request_stop(&self) -> io::Result<()> {
        if !self.sockets.is_empty() {
            self.change(&["stop", "--no-block"]).await?;
        }
        self.await_stop().await
    }

    async fn await_stop(&self) -> io::Result<()> {
        call(&["stop", "--", &self.name]).await.map(drop)
    }

    async fn change(&self, words: &[&str]) -> io::Result<()> {
        let words = Vec::from_iter(words.iter().copied().chain(["--"]).chain(self.names()));
        call(&words).await.map(drop)
    }
}

/// Kills a unit's processes, and does not wait until it has stopped.
pub async fn request_kill(name: &str) {
    let unit = Unit {
        name: name.to_owned(),
        sockets: Vec::new(),
    };
    unit.request_kill().await;
}

/// Signals a service's main process, which systemd may have replaced since the start.
pub fn signal(name: &str, signal: i32) -> io::Result<()> {
    let signal = format!("--signal={signal}");
    let kill = systemctl(&["kill", "--kill-who=main", &signal, "--", name]);
    if kill.command().status()?.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("systemctl cannot signal {name}")))
    }
}

/// The value of a unit's property, such as `ActiveState`. It blocks.
pub fn property(unit: &str, name: &str) -> Result<String, Failure> {
    Ok(systemctl(&show(unit, name)).run()?.trim().to_owned())
}

fn has_ended(state: &str) -> bool {
    matches!(state, "inactive" | "failed")
}

async fn query(unit: &str, name: &str) -> io::Result<String> {
    timeout(RESPONSE_TIMEOUT, call(&show(unit, name))).await?
}

fn show<'a>(unit: &'a str, name: &'a str) -> [&'a str; 6] {
    ["show", "--value", "--property", name, "--", unit]
}

/// Runs `systemctl` with these arguments, and returns its output. The caller sets the timeout.
pub async fn call(words: &[&str]) -> io::Result<String> {
    let running = systemctl(words).spawn(Stdio::null(), Stdio::piped())?;
    Ok(running.finish().await?.trim().to_owned())
}

/// `systemctl` with these arguments. It never asks for a password, because nobody may be there to give one.
pub fn systemctl(words: &[&str]) -> Program {
    let mut systemctl = Program::new("systemctl");
    systemctl.arg("--no-ask-password").args(words);
    systemctl
}
