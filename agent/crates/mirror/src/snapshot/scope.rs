//! Which paths belong to a snapshot. No IO.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use basic_agent_site::server::WebServer;
use serde::{Deserialize, Serialize};

use crate::hosts_own;
use crate::system::{System, cron};

/// The name under which a file is written. It is fixed, so that crashes leave at most one in a directory, and the next attempt removes that.
pub(super) const TEMPORARY: &str = ".basic-agent-mirror";
/// These have the files of both the host and the server, so none can be a tree of the app.
const MIXED_DIRECTORIES: [&str; 9] = [
    "/",
    "/etc",
    "/etc/systemd",
    "/etc/systemd/system",
    "/home",
    "/root",
    "/var",
    "/var/spool",
    "/var/spool/cron",
];
/// People's logins, if one of the app's trees is a home directory.
const LOGIN_NAMES: [&str; 4] = [".ssh", ".bash_history", ".lesshst", ".viminfo"];

/// All paths are absolute, and have no link above their last name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scope {
    /// The app's trees and single files. One that does not exist is deleted on the other hosts.
    pub roots: BTreeSet<PathBuf>,
    /// Of a root and an exclusion, the one that is nearer to a path decides.
    pub(crate) excluded: BTreeSet<PathBuf>,
    /// Directories without their content. A host that has one keeps it as it is.
    pub(crate) directories: BTreeSet<PathBuf>,
    /// Files without their content, in those directories.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) log_files: BTreeSet<PathBuf>,
    /// If it is set, the scope is the whole server: the roots, and all else that does not belong to a host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system: Option<System>,
    /// The web server, which must accept its files.
    pub(crate) server: Option<WebServer>,
    /// The roots that the web server's settings name, such as its keys.
    pub(crate) server_files: BTreeSet<PathBuf>,
    /// The images of a Compose project.
    pub images: Option<super::Images>,
    /// The mail relays that the first host starts at boot. Another host starts them when it first runs the app.
    pub(crate) relays: BTreeSet<String>,
    /// It is scanned only once, so it does not replace the cache of hashes.
    pub(crate) is_transient: bool,
}

impl Scope {
    pub(crate) fn contains(&self, path: &Path) -> bool {
        for above in path.ancestors() {
            if !self.admits(above) {
                return false;
            } else if self.roots.contains(above) {
                return true;
            }
        }
        self.is_whole()
    }

    pub fn is_whole(&self) -> bool {
        self.system.is_some()
    }

    /// The roots that no host may take. An earlier release has taken some of them for the app's, such as `/var/snap`.
    pub(crate) fn hosts_roots(&self) -> BTreeSet<PathBuf> {
        let roots = self.roots.iter().filter(|root| is_hosts(root));
        roots.cloned().collect()
    }

    /// Whether a path is in one of the roots.
    pub(crate) fn is_apps(&self, path: &Path) -> bool {
        path.ancestors().any(|above| self.roots.contains(above))
    }

    /// Like [`Scope::contains`], for a path whose directory is known to belong.
    pub(super) fn admits(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default();
        let is_hosts = if self.is_whole() {
            hosts_own::has_path(path)
        } else {
            LOGIN_NAMES.iter().any(|login| name == *login)
        };
        !is_hosts && !self.excluded.contains(path) && !is_local(name)
    }

    /// Whether a path is a directory above a root. A snapshot has its owner and its mode, which protect the root.
    pub(crate) fn leads_through(&self, path: &Path) -> bool {
        self.is_above_root(path)
            || self
                .wanted(&self.directories)
                .chain(self.wanted(&self.log_files))
                .any(|wanted| wanted.starts_with(path))
    }

    /// Whether a path of an index is there only for one of the `directories`, and so may differ between the hosts.
    pub(super) fn is_hosts_directory(&self, path: &Path) -> bool {
        !self.contains(path) && !self.is_above_root(path)
    }

    /// Those of `directories` or `log_files` that are not excluded.
    pub(super) fn wanted<'a>(
        &'a self,
        paths: &'a BTreeSet<PathBuf>,
    ) -> impl Iterator<Item = &'a PathBuf> {
        let is_excluded = |path: &Path| path.ancestors().any(|above| self.excluded.contains(above));
        paths.iter().filter(move |path| !is_excluded(path))
    }

    fn is_above_root(&self, path: &Path) -> bool {
        self.roots
            .iter()
            .any(|root| root != path && root.starts_with(path) && !self.excluded.contains(root))
    }
}

/// Whether a path cannot be one of the app's trees.
pub(super) fn is_hosts(root: &Path) -> bool {
    MIXED_DIRECTORIES.iter().any(|path| root == Path::new(path))
        || root.ancestors().any(hosts_own::has_path)
        || cron::has_path(root)
        || root
            .iter()
            .any(|name| name == ".ssh" || name.to_string_lossy().starts_with("basic-agent"))
}

/// Whether a program makes it anew wherever it runs. Directories named `cache` or `log` are not among these, because
/// libraries have such names too, and a wrong guess would lose their code.
pub(super) fn is_disposable(name: &OsStr) -> bool {
    name == "__pycache__" || name.to_string_lossy().starts_with(TEMPORARY)
}

/// Whether a path is below a directory that is named like one for caches or logs. It may be a library's all the same.
pub(crate) fn is_in_cache(path: &Path) -> bool {
    let mut above = path.parent().into_iter().flat_map(Path::iter);
    above.any(|name| matches!(name.to_str(), Some(".cache" | "cache" | "log" | "logs")))
}

/// Whether a file is a log or the like, which a scan leaves out. A directory with such a name may hold code.
pub(crate) fn is_output(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let unrotated = name
        .trim_end_matches(".gz")
        .trim_end_matches(|c: char| c.is_ascii_digit() || c == '.' || c == '-');
    // LevelDB's `000003.log` is data.
    let is_log = unrotated
        .strip_suffix(".log")
        .is_some_and(|stem| !stem.bytes().all(|byte| byte.is_ascii_digit()));
    // certbot keeps its lock in the web server's directory while its timer runs, for up to eight minutes.
    let is_lock = name == ".certbot.lock" || name.ends_with(".pid") || name.ends_with(".swp");
    is_log || is_lock || name == "nohup.out"
}

/// The agent's own files and the copies that it saves are each host's own too.
fn is_local(name: &OsStr) -> bool {
    let text = name.to_string_lossy();
    is_disposable(name)
        || text.contains("basic-agent")
        || basic_os::saved::is_displaced(&text)
        || text
            .rsplit_once(".saved-")
            .is_some_and(|(_, time)| time.starts_with(|c: char| c.is_ascii_digit()))
}
