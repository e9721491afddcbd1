//! Checks the configured paths: for links that a root agent refuses, for other accounts that could make root run their
//! code, and for access from inside the service's sandbox.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use basic_agent_config::Loaded;
use basic_os::account::Names;
use basic_os::atomic::directory_of;
use basic_os::paths::{self, Intent};

use super::report::Check;
use super::{sandbox, service};

const NAME: &str = "paths";
/// The keys, in any table, of files that the agent only reads.
const READ_KEYS: [&str; 10] = [
    "password_file",
    "token_file",
    "secret_file",
    "environment_file",
    "credentials_file",
    "key_file",
    "ca_file",
    "tls_cert",
    "tls_key",
    "tls_ca",
];

/// A configured path.
#[derive(Clone, Debug)]
pub(super) struct Configured {
    pub(super) path: PathBuf,
    pub(super) intent: Intent,
    /// The agent also creates files beside it.
    pub(super) needs_parent: bool,
}

/// It blocks.
pub(super) fn examine(loaded: &Loaded) -> Vec<Check> {
    if !rustix::process::geteuid().is_root() {
        return Vec::new();
    }
    let file = loaded.file.as_deref();
    let configured = configured(loaded);
    let mut checks = Vec::from_iter(configured.iter().filter_map(refused_link));
    if service::uses(file) {
        checks.extend(sandbox::examine(&configured));
    }
    // An agent that is not root owns its data directory.
    let data_dir = &loaded.config.node.data_dir;
    let is_roots = |it: std::fs::Metadata| it.uid() == 0;
    if data_dir.metadata().is_ok_and(is_roots) {
        let own = file.into_iter().chain([data_dir.as_path()]);
        checks.extend(own.filter_map(replaceable));
    }
    checks
}

fn configured(loaded: &Loaded) -> Vec<Configured> {
    let settings = &loaded.config;
    let redis = settings.redis.as_ref();
    let mut all = Vec::new();
    let mut add = |paths: Vec<&Path>, intent, needs_parent| {
        all.extend(paths.into_iter().map(|path| Configured {
            path: std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
            intent,
            needs_parent,
        }));
    };

    let mut written = vec![settings.node.data_dir.as_path()];
    written.extend(settings.directories.paths.values().map(PathBuf::as_path));
    written.extend(settings.backup.dir.as_deref());
    written.extend(settings.proxy.access_log.as_deref());
    written.extend(redis.map(|it| it.data_dir.as_path()));
    add(written, Intent::Write, false);

    let mut replaced = Vec::from_iter(settings.files.values().map(|it| it.path.as_path()));
    replaced.extend(settings.database.sqlite_file());
    replaced.extend(settings.database_servers().map(|it| it.data_dir.as_path()));
    replaced.extend(
        settings
            .database_servers()
            .filter_map(|it| it.socket.as_deref()),
    );
    replaced.extend(redis.and_then(|it| it.socket.as_deref()));
    add(replaced, Intent::Write, true);

    let named = READ_KEYS.into_iter().flat_map(|key| loaded.texts_of(key));
    let mut read = Vec::from_iter(named.filter(|it| !it.is_empty()).map(Path::new));
    read.extend(
        settings
            .files
            .values()
            .filter_map(|it| it.pid_file.as_deref()),
    );
    // The name of a log file may be a pattern.
    read.extend(settings.log_store.files.iter().map(|it| {
        if it.exists() {
            it.as_path()
        } else {
            directory_of(it)
        }
    }));
    add(read, Intent::Read, false);

    let working = loaded.texts_of("working_dir").into_iter();
    add(
        working.filter(|it| !it.is_empty()).map(Path::new).collect(),
        Intent::Look,
        false,
    );
    all
}

fn refused_link(configured: &Configured) -> Option<Check> {
    let error = paths::resolve(&configured.path, configured.intent).err()?;
    // The other checks report the system's own errors.
    let is_refusal = paths::is_refusal(&error);
    let fact = format!("a root agent refuses {}", configured.path.display());
    let next = "find out who made the link; if it is intended, give its owner access to the target";
    is_refusal.then(|| Check::failure(NAME, fact, next).seen(error.to_string()))
}

/// Whoever can replace the configuration or the data directory decides what the agent runs and writes.
fn replaceable(path: &Path) -> Option<Check> {
    let owner = paths::other_owners(path).pop_first()?;
    let users = Names::users();
    let name = users
        .name(owner)
        .map_or_else(|| owner.to_string(), str::to_owned);
    Some(Check::warning(
        NAME,
        format!(
            "{name} can replace {}, and so act as root through the agent",
            path.display()
        ),
        "stop the agent, and move it below directories that only root owns, such as /etc/basic-agent and /var/lib",
    ))
}
