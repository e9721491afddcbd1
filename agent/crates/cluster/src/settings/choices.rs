//! A member's settings, for a new node to take the same: by `join --detect`, or from a backup by `init --recover`.
//!
//! They hold secrets. The caller has the cluster's secret or the backup key, and so could get all data anyway.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use basic_agent_config::{Installation, KEYS_FILE_NAME, Loaded, VERSION_FILE_NAME, upgrade};
use basic_membership::Member;
use basic_os::account::Account;
use basic_os::paths;
use basic_os::text;
use basic_peer::Connector;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use toml_edit::{DocumentMut, Item, Table};

use crate::generation::Generation;
use crate::rpc::{self, Rpc};
use crate::settings::named_file::{self, NamedFile};

const METHOD: &str = "setup.choices.1";
const TIMEOUT: Duration = Duration::from_secs(10);

/// How a member is set up.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Choices {
    /// Its settings, as a configuration file.
    pub settings: String,
    /// The content of `[database] password_file`.
    pub password: Option<String>,
    /// The content of `[app] environment_file`.
    pub environment: Option<String>,
    /// What `--detect` has found there; empty on a node that was set up by hand.
    pub installation: Installation,
    /// The current digests of the app's configuration files.
    pub digests: BTreeMap<PathBuf, String>,
    /// The [`identity`] of each replicated directory and database.
    pub identities: Vec<String>,
    /// The content of the [`named_files`], by their paths in the settings. Those of `[peer]` belong to one host, and so do those of `[api]` for a joining node.
    pub files: BTreeMap<String, String>,
    /// The cluster's keys, as in the data directory. Only a backup has them.
    pub keys: Option<String>,
    /// The name of the owner of each replicated directory, and of the SQLite file's. Only a backup has them.
    pub owners: BTreeMap<PathBuf, String>,
    /// The version of the app that `deploy` has last installed there. Only a backup has it.
    pub version: Option<String>,
    /// The cluster's generation. Only a backup has it.
    pub generation: Generation,
    /// The content of [`SITE_FILE`], if the app has a web server.
    pub site: Option<String>,
    /// The scripts of deployments and jobs.
    pub scripts: Vec<NamedFile>,
    /// A new node must run `[deploy] update` before its app starts.
    pub has_deployed: bool,
    /// Unset by releases up to 0.2.0, in whose `settings` a missing key stands for another default.
    pub has_safe_defaults: bool,
}

/// The file in the data directory in which the agent keeps a copy of its web server's configuration.
pub const SITE_FILE: &str = "site.json";

impl Choices {
    /// The settings, as this release would have written them.
    ///
    /// # Errors
    /// They are not TOML.
    pub fn document(&self) -> io::Result<DocumentMut> {
        // The parser's message would quote the text, which may hold a password.
        let invalid = |_| io::Error::other("the cluster's settings cannot be read");
        let mut settings: DocumentMut = self.settings.parse().map_err(invalid)?;
        if !self.has_safe_defaults {
            upgrade::convert_copy(&mut settings);
        }
        // A member of such a release takes a missing topology for `per-node`.
        let database = settings.get_mut("database").and_then(Item::as_table_mut);
        if let Some(database) = database.filter(|table| table.contains_key("url")) {
            (database.entry("topology")).or_insert(toml_edit::value("primary"));
        }
        Ok(settings)
    }

    /// A hash of the web server's files that define the sites. The nodes of a cluster have the same.
    pub fn sites_digest(&self) -> serde_json::Result<blake3::Hash> {
        #[derive(Deserialize)]
        struct Site {
            files: Vec<File>,
        }
        #[derive(Deserialize)]
        struct File {
            text: serde_json::Value,
            defines_site: bool,
        }
        let mut hasher = blake3::Hasher::new();
        if let Some(site) = &self.site {
            let files = serde_json::from_str::<Site>(site)?.files;
            for file in files.iter().filter(|file| file.defines_site) {
                hasher.update(file.text.to_string().as_bytes());
            }
        }
        Ok(hasher.finalize())
    }

    /// The keys of `[api]` that keep it as closed as the member's, with their values.
    pub fn access(&self) -> Vec<(&'static str, String)> {
        let settings = self.document().unwrap_or_default();
        let value = |key| Some((key, settings.get("api")?.get(key)?.as_str()?.to_owned()));
        ["auth", "admin_group"]
            .into_iter()
            .filter_map(value)
            .collect()
    }
}

/// Serves this node's choices.
pub fn serve(rpc: &Rpc, settings: watch::Receiver<Loaded>) {
    rpc.handle(METHOD, move |()| {
        let loaded = settings.borrow().clone();
        async move {
            let read =
                spawn_blocking(move || read(&loaded, |table| !matches!(table, "peer" | "api")))
                    .await;
            let read = read.map_err(io::Error::from).and_then(|read| read);
            read.map_err(|error| error.to_string())
        }
    });
}

/// Asks the agent at `address`.
///
/// # Errors
/// It is unreachable, a witness, or of a version without this call.
pub async fn ask(connector: &Connector, address: SocketAddr) -> io::Result<Choices> {
    timeout(TIMEOUT, rpc::call_at(connector, address, METHOD, &())).await?
}

/// Like [`ask`], for a caller that is a member itself.
pub(crate) async fn of_member(rpc: &Rpc, member: &Member, limit: Duration) -> io::Result<Choices> {
    rpc.call(member, METHOD, &(), limit).await
}

/// What a backup needs to set this node up again. Blocks.
///
/// The continuous backup stores this again only when a file that it watches changes, so a new source must be added there.
///
/// # Errors
/// If a file of the data directory, the database's password or the app's variables cannot be read.
pub fn for_recovery(loaded: &Loaded) -> io::Result<Choices> {
    let settings = &loaded.config;
    let keys = fs::read_to_string(settings.node.data_dir.join(KEYS_FILE_NAME))?;
    let version = match fs::read_to_string(settings.node.data_dir.join(VERSION_FILE_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        version => Some(version?),
    };
    let beside = (settings.database.sqlite_file()).and_then(|file| Some(file.parent()?.to_owned()));
    let owned = |path: &PathBuf| {
        let owner = Account::find(&path.metadata().ok()?.uid().to_string()).ok()??;
        Some((path.clone(), owner.name))
    };
    let directories = settings.directories.paths.values().chain(&beside);
    Ok(Choices {
        keys: Some(keys),
        generation: Generation::read(&settings.node.data_dir)?,
        version,
        owners: directories.filter_map(owned).collect(),
        // A restored disk may have the same.
        identities: Vec::new(),
        ..read(loaded, |table| table != "peer")?
    })
}

/// The settings in a table, and in those below it, that name a key, a certificate or another secret.
pub fn named_files(table: &mut Table) -> Vec<&mut Item> {
    let named = table.iter_mut().flat_map(|(key, item)| match item {
        Item::Table(table) => named_files(table),
        _ if key == "pid_file" || key == "override_file" => Vec::new(),
        _ if key.ends_with("_file") || key.starts_with("tls_") => vec![item],
        _ => Vec::new(),
    });
    named.collect()
}

/// A hash of a file's content.
pub fn digest(path: &Path) -> Option<String> {
    Some(blake3::hash(&paths::read(path).ok()?).to_string())
}

/// Equal for two paths only if they are the same file on the same host.
pub fn identity(path: &Path) -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let file = path.metadata().ok()?;
    Some(format!("{}/{}/{}", boot.trim(), file.dev(), file.ino()))
}

fn read(loaded: &Loaded, has_files: fn(&str) -> bool) -> io::Result<Choices> {
    let settings = &loaded.config;
    let content = |path: &Option<PathBuf>| path.as_deref().map(text::read).transpose();
    let installation = Installation::read(&settings.node.data_dir)?;
    let files = installation.configuration.iter();
    let server = settings.database_servers().map(|server| &server.data_dir);
    let redis = settings.redis.as_ref().map(|redis| &redis.data_dir);
    let data = settings
        .directories
        .paths
        .values()
        .chain(server)
        .chain(redis);
    // The parser's message would quote the text.
    let invalid = |_| io::Error::other("the settings cannot be written as a file");
    let mut tables = loaded
        .to_own_file()
        .parse::<DocumentMut>()
        .map_err(invalid)?;
    // The new node would be open until it has the cluster's records.
    if loaded.is_closed_by_command() && !settings.access.auth.is_closed() {
        tables.entry("api").or_insert(toml_edit::table())["auth"] = toml_edit::value("accounts");
    }
    let text = tables.to_string();
    tables.retain(|name, _| has_files(name));
    // The new node reports a file that it gets no copy of.
    let copy = |item: &mut Item| {
        let path = item.as_str()?;
        Some((path.to_owned(), text::read(path.as_ref()).ok()?))
    };
    Ok(Choices {
        settings: text,
        has_safe_defaults: true,
        scripts: named_file::scripts(loaded),
        has_deployed: settings
            .node
            .data_dir
            .join(VERSION_FILE_NAME)
            .try_exists()?,
        site: paths::if_present(fs::read_to_string(settings.node.data_dir.join(SITE_FILE)))?,
        files: (named_files(&mut tables).into_iter().filter_map(copy)).collect(),
        keys: None,
        generation: Generation::default(),
        version: None,
        owners: BTreeMap::new(),
        password: content(&settings.database.password_file)?,
        environment: content(&settings.process.environment_file)?,
        digests: files
            .filter_map(|path| Some((path.clone(), digest(path)?)))
            .collect(),
        identities: data.filter_map(|path| identity(path)).collect(),
        installation,
    })
}
