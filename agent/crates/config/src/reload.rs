//! Which settings can change while the agent runs, and the settings that result from a reload.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::layer::Layer;
use crate::origin::Origin;
use crate::{Config, ConfigErrors, Fault, Loaded, Origins, Problem, family, file, schema};
use crate::{RunOn, ServiceSettings};

/// The shared file that holds the cluster-wide settings.
pub const SHARED_SETTINGS: &str = "agent/settings.toml";

/// How a key can be changed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Only by a restart.
    Startup,
    /// Like `Local`, unless the change alters the agent's [`Structure`].
    Tasks,
    /// By a reload of the node's own file.
    Local,
    /// Also cluster-wide. Never a key that names a file or a command, which would give API clients access to the host.
    Shared,
}

fn scope(table: &str, key: &str) -> Scope {
    match (table, key) {
        ("routes" | "alerts" | "alert_rules", _)
        | ("log", "level")
        | ("proxy", "strategy" | "prefer" | "hash" | "shutdown_timeout" | "queue_timeout")
        | ("proxy", "connect_timeout" | "response_timeout" | "body_timeout")
        | ("app", "health" | "probe" | "probe_host" | "probe_headers" | "probe_statuses")
        | ("app", "probe_interval" | "probe_timeout" | "probes_up" | "probes_down")
        | ("app", "dismiss") => Scope::Shared,
        ("sinks", "token_file" | "secret_file") => Scope::Local,
        ("sinks", _) => Scope::Shared,
        ("node", "labels") | ("app", "weight") | ("alert_receivers", _) => Scope::Local,
        ("backup" | "deploy", _) | ("public", "names" | "limited") => Scope::Local,
        ("app", "start_timeout" | "trial_timeout" | "busy_timeout") => Scope::Local,
        ("app", "mirror" | "mirror_paths") => Scope::Local,
        ("jobs" | "services", _) => Scope::Tasks,
        _ => Scope::Startup,
    }
}

impl Scope {
    /// Whether the parts of the agent that are built at startup depend on it.
    fn is_structural(self) -> bool {
        matches!(self, Self::Startup | Self::Tasks)
    }
}

/// What the agent derives from the jobs and the services once, at startup.
#[derive(PartialEq)]
struct Structure {
    needs_writer: bool,
    launches_processes: bool,
    /// The standbys then relay queries, and hold them for files.
    runs_on_standbys: bool,
    /// The services that have a forwarded port or a container, without their health checks.
    bound: BTreeMap<String, ServiceSettings>,
}

impl Structure {
    fn of(loaded: &Loaded) -> Self {
        let settings = &loaded.config;
        let mut bound = settings.services.clone();
        bound.retain(|_, service| !service.ports.is_empty() || service.container().is_some());
        bound.values_mut().for_each(|service| service.health = None);
        let placements = settings.services.values().map(|service| service.run_on);
        Self {
            needs_writer: settings.needs_writer(),
            launches_processes: settings.launches_processes(),
            runs_on_standbys: placements
                .chain([settings.run_on])
                .any(|run_on| run_on != RunOn::Writer),
            bound,
        }
    }
}

/// The settings of a running agent. A change returns a new value, so that an error leaves the old one in force.
#[derive(Debug, Clone)]
pub struct LiveConfig {
    running: Loaded,
    local: Layer,
    shared: Layer,
    restart_required: Vec<String>,
    is_root: bool,
}

impl LiveConfig {
    /// Begins with the settings at startup.
    pub fn new(running: Loaded) -> Self {
        Self {
            local: running.origins.layer.clone(),
            shared: Layer::default(),
            restart_required: Vec::new(),
            is_root: false,
            running,
        }
    }

    /// Says whether the agent runs as root, and so refuses a command without a user.
    #[must_use]
    pub fn with_root(self, is_root: bool) -> Self {
        Self { is_root, ..self }
    }

    /// The settings in force.
    pub fn config(&self) -> &Config {
        &self.running.config
    }

    /// All settings in force.
    pub fn loaded(&self) -> &Loaded {
        &self.running
    }

    /// Reads the node's own file again.
    pub fn reread(&self) -> Result<Self, ConfigErrors> {
        self.with(self.shared.clone(), self.running.origins.sources.read())
    }

    /// Replaces the cluster-wide settings. The node's file is not read, since someone may be editing it.
    pub fn with_shared(&self, content: &[u8]) -> Result<Self, ConfigErrors> {
        self.with(parse_shared(content), self.local.clone())
    }

    /// Validates cluster-wide settings together with those that this node reads only at startup,
    /// such as its database. Its other settings are ignored, because they could override an invalid
    /// value.
    pub fn check_shared(&self, content: &[u8]) -> Result<(), ConfigErrors> {
        let Origins { sources, layer, .. } = &self.running.origins;
        let fixed = only(layer, Scope::is_structural);
        Config::resolve(sources, fixed.then(parse_shared(content))).map(drop)
    }

    /// The keys whose values in force differ from those of `earlier`.
    pub fn changed_since(&self, earlier: &Self) -> Vec<String> {
        differences(&earlier.running.origins, &self.running.origins)
    }

    /// The keys whose new values take effect at the next start.
    pub fn restart_required(&self) -> &[String] {
        &self.restart_required
    }

    /// The cluster-wide keys and tables for which this node has its own.
    pub fn overridden(&self) -> Vec<String> {
        let keys = self.shared.assignments.iter().map(|shared| shared.key.id());
        let keys = keys.filter(|id| {
            self.local
                .assignments
                .iter()
                .any(|local| local.key.id() == *id)
        });
        let tables = self
            .shared
            .named
            .keys()
            .filter(|table| self.local.named.contains_key(table));
        keys.map(|id| id.to_string())
            .chain(tables.map(header))
            .collect()
    }

    /// The cluster-wide keys and tables whose values are not in force here, because this node has others.
    pub fn ignored(&self) -> Vec<String> {
        let Origins { sources, layer, .. } = &self.running.origins;
        let fixed = only(layer, Scope::is_structural);
        let mut overridden = self.overridden();
        if let Ok(shared) = Config::resolve(sources, fixed.then(self.shared.clone())) {
            let differing = differences(&shared.origins, &self.running.origins);
            overridden.retain(|key| differing.contains(key));
        }
        overridden
    }

    fn with(&self, shared: Layer, local: Layer) -> Result<Self, ConfigErrors> {
        let Origins { sources, layer, .. } = &self.running.origins;
        let wanted = Config::resolve(sources, shared.clone().then(local.clone()))?;
        if self.is_root {
            wanted.refuse_root_commands()?;
        }
        let wanted = wanted.origins;
        let keeping = |is_fixed: fn(Scope) -> bool| {
            let reloaded = only(&wanted.layer, |scope| !is_fixed(scope));
            Config::resolve(sources, only(layer, is_fixed).then(reloaded))
        };
        // The new tasks may also be invalid without another key that needs a restart.
        let running = match keeping(|scope| scope == Scope::Startup) {
            Ok(running) if Structure::of(&running) == Structure::of(&self.running) => running,
            _ => keeping(Scope::is_structural)?,
        };
        Ok(Self {
            restart_required: differences(&running.origins, &wanted),
            running,
            local,
            shared,
            is_root: self.is_root,
        })
    }
}

/// Keys that only a node may set are reported and removed, so that validation never opens a file that they name.
fn parse_shared(content: &[u8]) -> Layer {
    let mut layer = Layer::default();
    file::parse(Path::new(SHARED_SETTINGS), content, &mut layer);
    let mut refuse = |origin, subject| {
        layer.problems.push(Problem {
            origin,
            subject: Some(subject),
            fault: Fault::LocalOnly,
        });
    };
    for local in layer.assignments.extract_if(.., |given| {
        scope(given.key.id().table, given.key.id().name) != Scope::Shared
    }) {
        refuse(local.origin, local.key.id().to_string());
    }
    layer.named.retain(|table, assignments| {
        if scope(table.0, "").is_structural() {
            refuse(
                Origin::WholeFile {
                    path: SHARED_SETTINGS.into(),
                },
                header(table),
            );
            return false;
        }
        for local in assignments.extract_if(.., |given| {
            scope(table.0, given.key.id().name) != Scope::Shared
        }) {
            refuse(
                local.origin,
                format!("{} {}", header(table), local.key.id().name),
            );
        }
        true
    });
    layer
}

/// The part of a layer that has a wanted scope. A named table is reloaded whole or not at all.
fn only(layer: &Layer, wanted: impl Fn(Scope) -> bool) -> Layer {
    let mut layer = layer.clone();
    layer
        .assignments
        .retain(|given| wanted(scope(given.key.id().table, given.key.id().name)));
    layer
        .named
        .retain(|(family, _), _| wanted(scope(family, "")));
    layer
}

/// The keys and named tables that were added, removed or changed.
fn differences(before: &Origins, after: &Origins) -> Vec<String> {
    let [before, after] = [before, after].map(|origins| {
        let keys = origins
            .keys
            .iter()
            .map(|one| (one.key.id().to_string(), one.unredacted.to_string()));
        let tables = origins.named.iter().map(|(table, keys)| {
            let lines = keys
                .iter()
                .map(|one| format!("{}={}\n", one.key.id().name, one.unredacted));
            (header(table), lines.collect())
        });
        keys.chain(tables).collect::<BTreeMap<String, String>>()
    });
    let names: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    names
        .into_iter()
        .filter(|name| before.get(*name) != after.get(*name))
        .cloned()
        .collect()
}

fn header((family, name): &family::Named) -> String {
    schema::family(family)
        .expect("a layer has only known families")
        .header(name)
}
