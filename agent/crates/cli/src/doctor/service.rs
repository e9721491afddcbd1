//! Checks that systemd runs the agent now and at boot, and whether this account can check the service's node at all.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use basic_agent_config::{Config, Sources};
use basic_agent_setup::systemd::service::CONFIG;
use basic_os::unit::systemctl;

use super::report::Check;

const NAME: &str = "service";
pub(super) const UNIT: &str = "basic-agent.service";

/// Whether this is the configuration file of the systemd service.
pub(super) fn uses(file: Option<&Path>) -> bool {
    file.is_some_and(|file| {
        let [own, services] = [file, CONFIG.as_ref()].map(|it| it.canonicalize().ok());
        file == Path::new(CONFIG) || own.is_some() && own == services
    })
}

/// The only checks that make sense if the operator means the service's node, and that is uninstalled, or `doctor` runs as
/// another account than the agent. The others would report the lack of a node or of access as faults. It blocks.
pub(super) fn examine_without_node(sources: &Sources) -> Option<Vec<Check>> {
    let account = rustix::process::geteuid();
    let is_default = sources.file.is_none() && sources.flags.is_empty();
    if is_default && basic_agent_setup::uninstall::has_left_settings() {
        let fact =
            "the agent was uninstalled, so this host is no node; `init` or `join` sets it up again";
        return Some(vec![Check::ok(NAME, fact)]);
    }
    let is_named = uses(sources.file.as_deref());
    if account.is_root() || !is_default && !is_named {
        return None;
    }
    let is_denied = |error: io::Error| error.kind() == ErrorKind::PermissionDenied;
    let closed = if fs::File::open(CONFIG).is_err_and(is_denied) {
        CONFIG.into()
    } else if is_named {
        let data_dir = Config::load(sources).ok()?.config.node.data_dir;
        let owner = data_dir.metadata().ok()?.uid();
        (owner != account.as_raw()).then_some(data_dir)?
    } else {
        return None;
    };
    let fact = format!(
        "the node was not checked, because this account has no access to {}; run `sudo basic-agent doctor`",
        closed.display()
    );
    // This account cannot tell a node that is switched off from a host that has been uninstalled.
    let unit = examine().map(|mut check| {
        check.next = check
            .next
            .map(|next| format!("unless you have uninstalled the agent: {next}"));
        check
    });
    Some(Vec::from_iter(
        unit.into_iter().chain([Check::unknown("account", fact)]),
    ))
}

/// Checks the unit, if the host has systemd. It blocks.
pub(super) fn examine() -> Option<Check> {
    if !Path::new("/run/systemd/system").exists() {
        return None;
    }
    let shown = systemctl(&["show", "--property=ActiveState,UnitFileState", UNIT]).run();
    Some(match shown {
        Ok(shown) => evaluate(&shown),
        Err(error) => Check::unknown(NAME, format!("cannot ask systemd about {UNIT}: {error}")),
    })
}

fn evaluate(shown: &str) -> Check {
    let property = |name: &str| {
        let value = (shown.lines()).find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        value.filter(|it| !it.is_empty())
    };
    let active = property("ActiveState").unwrap_or("unknown");
    match property("UnitFileState") {
        // The agent may have a unit of another name, or run in a container.
        None => Check::unknown(NAME, format!("systemd has no {UNIT}")),
        Some("enabled") if active == "active" => {
            Check::ok(NAME, format!("{UNIT} is active, and starts at boot"))
        }
        Some("enabled") => Check::warning(
            NAME,
            format!("{UNIT} is {active}, so this node does not serve"),
            "`sudo systemctl start basic-agent` starts it, and `sudo journalctl -u basic-agent` shows why it has stopped",
        ),
        Some(state) => Check::warning(
            NAME,
            format!(
                "{UNIT} is {state}, so neither the agent nor what it runs will start after a reboot"
            ),
            if state.starts_with("masked") {
                "sudo systemctl unmask basic-agent && sudo systemctl enable --now basic-agent"
            } else {
                "sudo systemctl enable --now basic-agent"
            },
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Verdict;

    #[test]
    fn only_a_service_that_runs_and_starts_at_boot_passes() {
        for (active, file, verdict, words) in [
            ("active", "enabled", Verdict::Ok, "starts at boot"),
            ("active", "disabled", Verdict::Warning, "after a reboot"),
            (
                "active",
                "enabled-runtime",
                Verdict::Warning,
                "after a reboot",
            ),
            ("inactive", "masked", Verdict::Warning, "after a reboot"),
            ("failed", "enabled", Verdict::Warning, "is failed"),
            ("inactive", "", Verdict::Unknown, "has no"),
        ] {
            let check = evaluate(&format!("ActiveState={active}\nUnitFileState={file}\n"));
            assert_eq!(check.verdict, verdict, "{check:?}");
            assert!(check.fact.contains(words), "{check:?}");
        }
    }
}
