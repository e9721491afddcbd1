//! Lets the team's own services, and the packages' services that it enables later, run on the writer and nowhere else.
//!
//! Such a service is enabled on every host, and a drop-in lets it start only while a flag says that the host is the writer.
//! The agent sets that flag, and starts and stops the services with it. The drop-ins are also the record of which services the
//! mirror has enabled.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use basic_os::atomic::directory_of;
use basic_os::host::listing::{entries, matching};
use basic_os::host::names::file_name;
use basic_os::paths::{self, if_present};
use basic_os::unit::systemctl;

use super::dpkg;
use super::timers::{DROP_INS, file_name_of, is_teams_unit};
use crate::error::{Result, about, run};
use crate::hosts_own;

const TARGET: &str = "multi-user.target";
pub(crate) const ENABLED: &str = "/etc/systemd/system/multi-user.target.wants";
/// A boot removes it.
const FLAG: &str = "/run/basic-agent-writer";
const DROP_IN: &str = "basic-agent-writer.conf";
/// `sendmail` only queues a message, which one of these must deliver.
pub const MAIL_RELAYS: [&str; 4] = [
    "exim4.service",
    "nullmailer.service",
    "opensmtpd.service",
    "postfix.service",
];
/// A host may need such a service for its network or its operator, as with a VPN, a resolver or a monitoring agent.
const HOSTS_SECTIONS: [&str; 3] = ["admin", "kernel", "net"];
/// Their containers belong to the host, also if the team has installed them by hand.
const ENGINES: [&str; 3] = ["containerd.service", "docker.service", "podman.service"];

pub(crate) type Services = BTreeSet<String>;

/// The services that start at boot on this host.
pub(crate) fn at_boot() -> Services {
    let links = entries(ENABLED.as_ref());
    let units = links.iter().map(|link| file_name(link).to_owned());
    units.filter(|unit| unit.ends_with(".service")).collect()
}

/// The team's enabled services that have a running process, or are `known` from an earlier snapshot. A unit that only acts at
/// boot prepares its own host, as with a firewall. `is_teams` gets the path of a unit's file. A package's service counts unless
/// it is among the `basic` ones, which a host runs for itself.
pub(crate) fn enabled(
    is_teams: impl Fn(&Path) -> bool,
    known: &Services,
    basic: &Services,
    dismissed: &[String],
) -> Result<Services> {
    let mut services = Services::new();
    for unit in at_boot() {
        let is_own = is_teams_unit(&unit, &is_teams);
        let counts = if ENGINES.contains(&&*unit) {
            false
        } else if known.contains(&unit) {
            true
        } else if is_own || !basic.contains(&unit) {
            property(&unit, "SubState")? == "running" && (is_own || is_movable(&unit, dismissed)?)
        } else {
            false
        };
        services.extend(counts.then_some(unit));
    }
    Ok(services)
}

/// Whether a package's service can run on any writer. A database server needs its own replication, and so has no provider here.
fn is_movable(unit: &str, dismissed: &[String]) -> Result<bool> {
    if MAIL_RELAYS.contains(&unit) {
        return Ok(false);
    }
    let packages = dpkg::providers(&[file_name_of(unit)].into(), &BTreeSet::new())?;
    let status = dpkg::text(dpkg::STATUS)?;
    let is_servers = |stanza: &dpkg::Stanza<'_>| {
        !hosts_own::has_package(stanza.name())
            && !HOSTS_SECTIONS.contains(&stanza.section())
            && !dismissed.contains(&format!("package:{}", stanza.name()))
    };
    Ok(
        dpkg::stanzas(&status)
            .any(|stanza| packages.contains(stanza.name()) && is_servers(&stanza)),
    )
}

/// The services that have the drop-in on this host.
pub fn gated() -> BTreeSet<String> {
    let pattern = Path::new(DROP_INS).join(format!("*.service.d/{DROP_IN}"));
    let named = |path: &PathBuf| Some(file_name(path.parent()?).strip_suffix(".d")?.to_owned());
    matching(&pattern).iter().filter_map(named).collect()
}

/// A standby's side, once it has the units' files: has exactly these of the team's services enabled.
pub(crate) fn follow(wanted: &Services) -> Result<()> {
    for unit in gated().difference(wanted) {
        // `systemctl disable` fails for a unit whose file is gone.
        let link = Path::new(ENABLED).join(unit);
        if_present(fs::remove_file(&link)).map_err(about(&link))?;
    }
    set_gates(wanted)?;
    for unit in wanted {
        // A package that this host lacks is reported as such.
        if !Path::new(ENABLED).join(unit).is_symlink() && property(unit, "LoadState")? == "loaded" {
            run(&systemctl(&["add-wants", "--", TARGET, unit]))?;
        }
    }
    Ok(())
}

/// Gives the drop-in to exactly these services.
pub(crate) fn set_gates(wanted: &Services) -> Result<()> {
    let present = gated();
    if present == *wanted {
        return Ok(());
    }
    // An agent that is stopped can no longer stop them, although another host becomes the writer.
    let text = format!(
        "# Written by basic-agent: this service runs only on the cluster's writer.\n[Unit]\nConditionPathExists={FLAG}\nPartOf=basic-agent.service\n"
    );
    for path in wanted.difference(&present).map(|unit| drop_in(unit)) {
        paths::create_dir_all(directory_of(&path), 0o755)
            .and_then(|()| paths::write(&path, &text, 0o644))
            .map_err(about(&path))?;
    }
    for path in present.difference(wanted).map(|unit| drop_in(unit)) {
        fs::remove_file(&path).map_err(about(&path))?;
    }
    run(&systemctl(&["daemon-reload"])).map(drop)
}

pub(crate) fn has_flag() -> bool {
    Path::new(FLAG).exists()
}

/// Starts the services on the writer, and stops them on any other host. It does not wait for them.
pub(crate) fn place(is_writer: bool) -> Result<()> {
    if is_writer {
        paths::write(FLAG, "", 0o644).map_err(about(FLAG))?;
        return control("start", &gated());
    }
    if_present(fs::remove_file(FLAG)).map_err(about(FLAG))?;
    control("stop", &gated())
}

/// Makes the services ordinary ones again, and starts them. They have stopped with the agent.
pub fn release() -> Result<()> {
    let services = gated();
    set_gates(&Services::new())?;
    if_present(fs::remove_file(FLAG)).map_err(about(FLAG))?;
    control("start", &services)
}

/// A unit that is masked, or whose file is gone, must not keep the others from following.
fn control(verb: &str, services: &Services) -> Result<()> {
    for unit in services {
        if property(unit, "LoadState")? == "loaded" {
            run(&systemctl(&[verb, "--no-block", "--", unit]))?;
        }
    }
    Ok(())
}

fn property(unit: &str, name: &str) -> Result<String> {
    let value = run(&systemctl(&[
        "show",
        "--value",
        "--property",
        name,
        "--",
        unit,
    ]))?;
    Ok(value.trim().to_owned())
}

fn drop_in(unit: &str) -> PathBuf {
    Path::new(DROP_INS).join(format!("{unit}.d/{DROP_IN}"))
}
