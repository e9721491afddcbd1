//! Changes the host's files for the agent, whose unit may not. Everything here blocks.
//!
//! The helper is this program in a transient unit, so it also completes a snapshot if the agent stops meanwhile. Its
//! request and its result are files in the store, which only root can enter.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, process};

use basic_os::host::listing::entries;
use basic_os::paths;
use basic_os::process::is_executable;
use basic_os::program::Program;
use basic_os::unit::systemctl;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, about, run};
use crate::programs::UNIT_DIRECTORY;
use crate::snapshot::{self, Blob, Head, Index, Scope, Store, Wanted, Withdrawal};
use crate::system::apt::{self, Others};
use crate::system::cron;
use crate::system::services::{self, Services};
use crate::system::timers::{self, Timers};
use crate::validation;

/// `pam_motd` shows it at each login.
const NOTICE: &str = "/run/motd.d/basic-agent";
const PROPERTIES: [&str; 4] = [
    "Description=Basic Agent: the mirror's changes to this host",
    "DefaultDependencies=no",
    "NoNewPrivileges=yes",
    "TimeoutStartSec=1h",
];
/// A package's script may set up or migrate its database through these, which lead to the writer's. It has done that there.
const SERVER_SOCKETS: [&str; 2] = ["/run/mysqld", "/run/postgresql"];
/// The settings of programs that may run on a standby, each with its units.
const RELOADED: [(&str, &str); 5] = [
    // The agent passes a reload on to its servers, and PostgreSQL ignores a file that has errors.
    ("/etc/postgresql", "basic-agent.service"),
    ("/etc/php", "php*-fpm.service"),
    ("/etc/postfix", "postfix*.service"),
    ("/etc/exim4", "exim4*.service"),
    ("/etc/smtpd.conf", "opensmtpd*.service"),
];

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Install {
        head: Head,
        protected: BTreeSet<PathBuf>,
        data: Vec<PathBuf>,
    },
    Packages {
        index: Blob,
        which: Wanted,
        protected: BTreeSet<PathBuf>,
    },
    /// Ends the access that this snapshot withdraws.
    Withdraw { index: Blob },
    /// Lets cron, the services of these timers, and these services run only while this host is the writer.
    Gate {
        uses_cron: bool,
        timers: Timers,
        services: Services,
    },
    /// Starts or stops those services.
    PlaceServices { is_writer: bool },
    /// Says at each login which node is the writer, or stops that.
    Notice { writer: Option<String> },
}

/// The helper's own side: `basic-agent mirror-helper FILE`. The result replaces the request in that file.
pub fn serve(file: &Path) -> Result<()> {
    let request =
        serde_json::from_slice(&fs::read(file).map_err(about(file))?).map_err(about(file))?;
    let outcome = perform(request).map_err(|error| error.to_string());
    fs::write(file, serde_json::to_vec(&outcome).map_err(about(file))?).map_err(about(file))
}

/// Removes the snapshots and the notice, when the agent leaves the host.
pub fn remove_traces() -> Result<()> {
    perform(Request::Notice { writer: None })?;
    Store::of_host().remove()
}

pub(super) fn has_notice() -> bool {
    Path::new(NOTICE).exists()
}

/// Starts those of a snapshot's mail relays that this host has. The agent's own unit may do that.
pub(super) fn start_relays(scope: &Scope) -> Result<()> {
    let used = services::MAIL_RELAYS
        .into_iter()
        .filter(|unit| scope.relays.contains(*unit));
    for unit in used {
        let state = run(&systemctl(&[
            "show",
            "--property=LoadState",
            "--value",
            unit,
        ]))?;
        if state.trim() == "loaded" {
            run(&systemctl(&["start", unit]))?;
        }
    }
    Ok(())
}

pub(crate) fn ask(store: &Store, request: &Request) -> Result<()> {
    store.create()?;
    let directory = store.directory().join("incoming");
    let file = tempfile::NamedTempFile::new_in(&directory).map_err(about(&directory))?;
    serde_json::to_writer(&file, request).map_err(about(&file))?;
    let mut unit = Program::new("systemd-run");
    unit.args(["--quiet", "--collect", "--service-type=oneshot"])
        .args(PROPERTIES.map(|property| format!("--property={property}")));
    if matches!(request, Request::Packages { .. }) {
        let present = SERVER_SOCKETS
            .iter()
            .filter(|path| Path::new(path).is_dir());
        unit.args(present.map(|path| format!("--property=TemporaryFileSystem={path}")));
    }
    unit.arg(format!(
        "--unit=basic-agent-mirror-{:08x}",
        rand::random::<u32>()
    ));
    // An upgrade may have replaced the binary's file.
    run(unit
        .arg(format!("/proc/{}/exe", process::id()))
        .arg("mirror-helper")
        .arg(file.path()))?;
    let outcome: Result<(), String> =
        serde_json::from_slice(&fs::read(&file).map_err(about(&file))?).map_err(about(&file))?;
    outcome.map_err(Error::Helper)
}

fn perform(request: Request) -> Result<()> {
    match request {
        Request::Install {
            head,
            mut protected,
            data,
        } => {
            let store = Store::of_host();
            protected.extend(Index::scope_of(&store, head.index)?.hosts_roots());
            let outcome = snapshot::install(&store, &head, &protected, &data, &activate);
            if outcome.is_err() {
                // systemd may have read units that were taken back since. The first error says more.
                let _ = reload_units();
            }
            outcome
        }
        Request::Packages {
            index,
            which,
            protected,
        } => {
            let store = Store::of_host();
            snapshot::install_packages(&store, index, which, &protected, Others::AreInstalled, None)
                .and(apt::allow_services())
        }
        Request::Withdraw { index } => {
            let store = Store::of_host();
            let _lock = store.lock()?;
            Withdrawal::by(&store, index)?.map_or(Ok(()), |due| due.carry_out())
        }
        Request::PlaceServices { is_writer } => services::place(is_writer),
        Request::Gate {
            uses_cron,
            timers,
            services,
        } => {
            if uses_cron {
                cron::add_gate()?;
            }
            timers::set_gates(&timers).and(services::set_gates(&services))
        }
        Request::Notice {
            writer: Some(writer),
        } => {
            let text = format!(
                "\nThis host is a standby. Change the site on the writer, {writer}; the mirror copies it here.\n"
            );
            paths::create_dir_all(basic_os::atomic::directory_of(NOTICE.as_ref()), 0o755)
                .and_then(|()| paths::write(NOTICE, text, 0o644))
                .map_err(about(NOTICE))
        }
        Request::Notice { writer: None } => paths::if_present(fs::remove_file(NOTICE))
            .map(drop)
            .map_err(about(NOTICE)),
    }
}

/// Loads the images, and has the running programs read their changed settings. It starts and enables nothing.
fn activate(scope: &Scope, changed: &[&Path]) -> Result<()> {
    // The app cannot have root read a file on the writer, so a change of one of its own does not do that here.
    let has_changed = |tree: &Path| {
        changed
            .iter()
            .any(|path| path.starts_with(tree) && paths::other_owners(path).is_empty())
    };
    // The units come first, because Caddy's check needs the variables of its unit. A unit may be a link into a project.
    let has_changed_target = entries(Path::new(UNIT_DIRECTORY))
        .iter()
        .any(|unit| unit.canonicalize().is_ok_and(|real| has_changed(&real)));
    let has_changed_any = |trees: &[&str]| trees.iter().any(|tree| has_changed(tree.as_ref()));
    if has_changed_any(&[UNIT_DIRECTORY, "/usr/lib/systemd/system"]) || has_changed_target {
        reload_units()?;
    }
    if has_changed_any(&["/etc/ld.so.conf.d", "/etc/tmpfiles.d", "/opt", "/usr"]) {
        refresh_derived_files()?;
    }
    let mut units = Vec::from_iter(
        RELOADED
            .iter()
            .filter(|(tree, _)| has_changed(tree.as_ref()))
            .map(|(_, unit)| *unit),
    );
    if let Some(server) = scope
        .server
        .as_ref()
        .filter(|_| scope.server_files.iter().any(|path| has_changed(path)))
        // A package that this host cannot get is reported as such, and must not hold back the app's code.
        .filter(|server| !scope.is_whole() || is_executable(&server.check_command()[0]))
    {
        validation::check_web_server(server)?;
        units.push(&server.unit);
    }
    if let Some(complaint) = validation::complaints(&has_changed).pop() {
        return Err(complaint);
    }
    if let Some(images) = &scope.images {
        images.load(&Store::of_host())?;
    }
    if !units.is_empty() {
        run(systemctl(&["--no-block", "try-reload-or-restart", "--"]).args(units))?;
    }
    Ok(())
}

/// Updates what a host derives from its files at boot: the linker's cache, and the directories in `/run`.
pub fn refresh_derived_files() -> Result<()> {
    // The snapshot has the libraries' links.
    run(Program::new("ldconfig").arg("-X"))?;
    // Status 65 only says that some lines were ignored, as at every boot.
    let script = "systemd-tmpfiles --create --prefix=/run || [ $? = 65 ]";
    run(Program::new("sh").args(["-c", script])).map(drop)
}

fn reload_units() -> Result<()> {
    run(&systemctl(&["daemon-reload"])).map(drop)
}
