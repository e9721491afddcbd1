//! Cleans up a crashed run's processes, hosts, names, bridge and filter.
//!
//! Each name contains the pid of the process that created it (see [`PREFIX`]). Only resources whose
//! creator has exited are removed.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::Signal;

use super::PREFIX;
use super::command::{CommandError, ip, nft, nft_json};
use super::{NetworkError, names};
use crate::harness::process::ProcessId;

/// Removes every resource whose creator has exited.
///
/// # Errors
/// When the resources cannot be listed, or one cannot be removed.
pub(super) fn remove() -> Result<(), NetworkError> {
    for namespace in orphans(namespaces()?) {
        // Its creator may have removed it after the listing, just before exiting.
        if let Err(error) = remove_host(&namespace)
            && namespaces()?.contains(&namespace)
        {
            return Err(error.into());
        }
    }
    for link in orphans(links()) {
        // A veth link disappears by itself when its peer's namespace is destroyed.
        if let Err(error) = ip(&["link", "delete", &link])
            && links().contains(&link)
        {
            return Err(error.into());
        }
    }
    for table in orphans(tables()?) {
        nft(&format!("delete table bridge {table}\n"))?;
    }
    for namespace in orphans(names::namespaces()) {
        names::remove(&namespace).map_err(NetworkError::Names)?;
    }
    Ok(())
}

/// Kills a host's processes and deletes its namespace.
fn remove_host(namespace: &str) -> Result<(), CommandError> {
    // Only the harness starts processes in its namespaces.
    for pid in ip(&["netns", "pids", namespace])?.split_ascii_whitespace() {
        if let Some(process) = pid.parse().ok().and_then(ProcessId::of) {
            // The process may have just exited.
            let _ = process.signal(Signal::KILL);
        }
    }
    ip(&["netns", "delete", namespace])?;
    Ok(())
}

/// Selects the names whose creator has exited.
fn orphans(names: BTreeSet<String>) -> impl Iterator<Item = String> {
    names.into_iter().filter(|name| {
        maker(name).is_some_and(|pid| !ProcessId::of(pid).is_some_and(ProcessId::is_alive))
    })
}

/// The creator's pid, if the name is one of the harness's.
fn maker(name: &str) -> Option<u32> {
    let rest = name.strip_prefix(PREFIX)?;
    let end = rest
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(rest.len());
    let (pid, suffix) = rest.split_at(end);
    let is_ours = suffix.is_empty() || suffix.starts_with(['b', 'n', 'v']);
    pid.parse().ok().filter(|_| is_ours)
}

fn namespaces() -> Result<BTreeSet<String>, CommandError> {
    let listed = ip(&["netns", "list"])?;
    let names = listed
        .lines()
        .filter_map(|line| line.split_ascii_whitespace().next());
    Ok(names.map(str::to_owned).collect())
}

fn links() -> BTreeSet<String> {
    let entries = fs::read_dir("/sys/class/net").into_iter().flatten();
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

fn tables() -> Result<BTreeSet<String>, CommandError> {
    let listed = nft_json(&["list", "tables", "bridge"])?;
    let items = listed["nftables"].as_array().cloned().unwrap_or_default();
    Ok(items
        .iter()
        .filter_map(|item| item["table"]["name"].as_str())
        .map(str::to_owned)
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_harness_names_identify_their_creator() {
        for name in ["chaos4711", "chaos4711b", "chaos4711n2", "chaos4711v2"] {
            assert_eq!(maker(name), Some(4711), "{name}");
        }
        for name in ["chaos", "chaosb", "chaos4711x", "eth0", "my-chaos4711b"] {
            assert_eq!(maker(name), None, "{name}");
        }
    }

    #[test]
    fn the_resources_of_a_live_process_are_not_orphans() {
        let own = format!("{PREFIX}{}b", std::process::id());
        // Larger than any real pid.
        let gone = format!("{PREFIX}{}b", u32::MAX);
        let names = BTreeSet::from([own, gone.clone(), "eth0".to_owned()]);
        assert_eq!(orphans(names).collect::<Vec<_>>(), [gone]);
    }
}
