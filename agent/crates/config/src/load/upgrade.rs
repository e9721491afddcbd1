//! Converts the settings of a node that ran a release up to 0.2.0, which had other defaults.
//!
//! Such a node keeps its topology and its jobs' account, and gets a fenced writer, a closed API and replicated deletions.
//! The conversion is written into its configuration file. Until that has happened, each load converts the settings in memory, so a
//! read-only file or a variable keeps working too.
//!
//! The file `topology` in the data directory marks a node that needs no conversion. It also says whether the node has
//! run `per-node`, which then stays its default: a file that a tool writes anew must not change the topology.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use basic_os::{atomic, paths};
use toml_edit::{DocumentMut, Item, Value};

use super::Loaded;
use super::reader::Reader;
use crate::access::Auth;
use crate::application::Wipes;
use crate::database::{Topology, Writes};
use crate::file;
use crate::key::KeyId;
use crate::layer::Layer;
use crate::origin::Origin;
use crate::schema::{api, app, database, node};
use crate::secrets::KEYS_FILE_NAME;
use crate::value::Raw;

const MARK_FILE_NAME: &str = "topology";
const PER_NODE: &str = "per-node";

/// A value that the conversion gives a key.
struct Change {
    key: KeyId,
    value: Value,
}

impl Loaded {
    /// Writes the conversion into the configuration file, if the node needs one. Returns whether the file has changed.
    /// `is_root` says that the agent is known to run as root.
    ///
    /// # Errors
    /// The file cannot be replaced, or the settings come from elsewhere. The conversion then stays in memory.
    pub fn write_upgrade(&self, is_root: bool) -> io::Result<bool> {
        let sources = &self.origins.sources;
        let is_converted = |layer: &Layer| {
            changes(layer).is_empty() && (!is_root || layer.commands_without_user().is_empty())
        };
        let given = sources.read_as_given();
        if !is_pending(&self.config.node.data_dir) || is_converted(&given) {
            return Ok(false);
        }
        let overridden = || io::Error::other("flags or variables give those settings");
        let path = self.file.as_ref().ok_or_else(overridden)?.canonicalize()?;
        let before = fs::read_to_string(&path)?;
        // The parser's message would quote the text, which may hold a password.
        let invalid = |_| io::Error::other("the file has changed meanwhile");
        let mut settings = before.parse().map_err(invalid)?;
        convert(&mut settings, &given, is_root);
        let after = settings.to_string();
        if after != before {
            replace_keeping_access(&path, &after)?;
        }
        if !is_converted(&sources.read_as_given()) {
            return Err(overridden());
        }
        Ok(true)
    }

    /// Records that these settings need no conversion. It must precede the node's first start.
    ///
    /// # Errors
    /// The data directory cannot be written.
    pub fn mark_upgraded(&self) -> io::Result<()> {
        let data_dir = &self.config.node.data_dir;
        let path = data_dir.join(MARK_FILE_NAME);
        let is_per_node = self.config.database.is_per_node();
        let mark = if is_per_node { PER_NODE } else { "" };
        // An agent must be able to start again on a full disk.
        if paths::if_present(fs::read_to_string(&path))?.as_deref() == Some(mark) {
            return Ok(());
        }
        paths::create_dir_all(data_dir, 0o700)?;
        atomic::replace(&path, mark.as_bytes())
    }
}

impl Layer {
    /// Adds the conversion that the node's data directory calls for.
    pub(crate) fn with_upgrade(mut self) -> Self {
        let data_dir = Reader::new(self.clone()).required(&node::DATA_DIR);
        let mut changes = changes(&self);
        if !is_pending(&data_dir) {
            // Another account's command cannot enter the data directory, and does not need the topology.
            let mark = fs::read_to_string(data_dir.join(MARK_FILE_NAME));
            let was_per_node = mark.is_ok_and(|text| text == PER_NODE);
            changes.retain(|change| was_per_node && change.key == database::TOPOLOGY.id());
        }
        for Change { key, value } in changes {
            self.assign(key.table, key.name, Raw::Toml(value), Origin::Upgrade);
        }
        self
    }
}

/// Converts the settings of another node, as a backup or a member of such a release gives them.
pub fn convert_copy(settings: &mut DocumentMut) {
    let layer = layer_of(settings);
    // The copy does not name the agent's account, but only root can do what these keys ask for.
    let mut given = (layer.assignments.iter()).chain(layer.named.values().flatten());
    let needs_root = given.any(|given| {
        let KeyId { table, name } = given.key.id();
        matches!(name, "unit" | "container" | "user" | "passthrough")
            || name == "data_dir" && table != "node"
            || table == "mirror"
    });
    convert(settings, &layer, needs_root);
}

/// Makes the jobs and services without a user run as root, as they did on a root agent of such a release.
pub fn name_root(settings: &mut DocumentMut) {
    for (family, name) in layer_of(settings).commands_without_user() {
        set(&mut settings[family][&name], "user", "root".into());
    }
}

fn layer_of(settings: &DocumentMut) -> Layer {
    let mut layer = Layer::default();
    file::parse(Path::new(""), settings.to_string().as_bytes(), &mut layer);
    layer
}

/// Whether an agent has run here, and none of a release with today's defaults has converted its settings.
pub(crate) fn is_pending(data_dir: &Path) -> bool {
    let has = |name| data_dir.join(name).try_exists();
    matches!(
        (has(KEYS_FILE_NAME), has(MARK_FILE_NAME)),
        (Ok(true), Ok(false))
    )
}

fn changes(given: &Layer) -> Vec<Change> {
    let reader = Reader::new(given.clone());
    let mut changes = Vec::new();
    let mut change = |key, value: Value| changes.push(Change { key, value });
    let topology = reader.peek(&database::TOPOLOGY);
    let is_per_node = reader.is_given(database::URL.id())
        && topology.is_none_or(|name| name == Topology::PerNode);
    if is_per_node {
        if topology.is_none() {
            change(database::TOPOLOGY.id(), PER_NODE.into());
        }
        let writes_anywhere = reader.peek(&database::WRITES) == Some(Writes::Anywhere);
        match (writes_anywhere, reader.peek(&database::REQUIRE_MAJORITY)) {
            (true, None) => change(database::REQUIRE_MAJORITY.id(), false.into()),
            (false, Some(false)) => change(database::REQUIRE_MAJORITY.id(), true.into()),
            _ => {}
        }
    }
    // `config default` has written the earlier defaults into files, so these two values are no choice of the user's.
    if reader.peek(&app::WIPES) == Some(Wipes::Refill) {
        change(app::WIPES.id(), "replicate".into());
    }
    let is_open = reader.peek(&api::AUTH) == Some(Auth::Auto);
    if is_open && !reader.is_api_insecure() {
        change(api::AUTH.id(), "accounts".into());
    }
    changes
}

/// `given` has the document's settings, and those that override them.
fn convert(settings: &mut DocumentMut, given: &Layer, is_root: bool) {
    for Change { key, value } in changes(given) {
        let table = settings.entry(key.table).or_insert(toml_edit::table());
        set(table, key.name, value);
    }
    if is_root {
        for (family, name) in given.commands_without_user() {
            set(&mut settings[family][&name], "user", "root".into());
        }
    }
}

/// Keeps the comments around an earlier value.
fn set(table: &mut Item, name: &str, mut value: Value) {
    if let Some(earlier) = table.get(name).and_then(Item::as_value) {
        *value.decor_mut() = earlier.decor().clone();
    }
    table[name] = Item::Value(value);
}

/// Root rewrites the file of an agent that has another account.
fn replace_keeping_access(path: &Path, text: &str) -> io::Result<()> {
    let earlier = path.metadata()?;
    let mut draft = atomic::draft(&path.with_added_extension("new"))?;
    draft.write_all(text.as_bytes())?;
    fchown(draft.as_file(), Some(earlier.uid()), Some(earlier.gid()))?;
    draft.as_file().set_permissions(earlier.permissions())?;
    atomic::persist(draft, path)
}
