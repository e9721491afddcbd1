//! Cluster-wide load-balancing overrides, set by operators at run time.
//!
//! Every agent applies `agent.proxy/strategy` to its proxy. Each path override has its own document, such as
//! `agent.proxy/strategy/search`, and needs no configured route. As with routes, the longest matching path wins.
//! Anything not overridden falls back to each agent's configuration. An agent ignores a document that it cannot
//! parse, and logs that once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use basic_agent_types::audit::{AuditEntry, Order};
use basic_balancer::{
    Balancer, HashKey, Preference, Routes, SpreadRule, Strategy, UnknownHashKey, UnknownPreference,
    UnknownStrategy,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tracing::{error, info, warn};

use super::audit::{Actor, AuditLog};
use crate::records::{Batch, RecordError, Records, System};
use basic_agent_config::{Loaded, Origin, Printable, check_path};

/// The key of the global override. A path override appends its path.
const KEY: &str = "strategy";
/// The node named in the audit entry of a cluster-wide decision.
const ALL_NODES: &str = "*";
/// Maximum number of path overrides. Each may be compared with every request's path.
pub(super) const PATHS_MAX: usize = 50;

/// How servers are selected. Unset fields fall back to the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "StrategyText", into = "StrategyText")]
pub struct StrategyChoice {
    /// The load-balancing strategy.
    pub strategy: Strategy,
    /// The request attribute that ip-hash hashes.
    pub hash: Option<HashKey>,
    /// Which servers are preferred. This is global and cannot be set per path.
    pub prefer: Option<Preference>,
}

/// A strategy choice as text, as stored and as sent in requests.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StrategyText {
    /// The name of the strategy.
    pub strategy: String,
    /// Such as `header:X-Tenant`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// Such as `zone`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefer: Option<String>,
}

/// A name that this version does not recognize.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownChoice {
    /// No such strategy.
    #[error(transparent)]
    Strategy(#[from] UnknownStrategy),
    /// No such hash key.
    #[error(transparent)]
    Hash(#[from] UnknownHashKey),
    /// No such preference.
    #[error(transparent)]
    Preference(#[from] UnknownPreference),
}

/// An operator's override.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StrategyOrder {
    /// The selected strategy.
    #[serde(flatten)]
    pub choice: StrategyChoice,
    /// Who requested it.
    #[serde(flatten)]
    pub order: Order,
}

/// All overrides that this agent can parse.
#[derive(Debug, Default)]
pub struct Decided {
    /// The override for requests without a rule of their own.
    pub all: Option<StrategyOrder>,
    /// The overrides by path.
    pub paths: BTreeMap<String, StrategyOrder>,
}

/// Why an override was rejected.
#[derive(Debug, thiserror::Error)]
pub enum StrategyError {
    /// The path cannot match any request.
    #[error("{} is not a path such as \"/search\"", Printable::quoted(.0))]
    Path(String),
    /// A hash key has no effect with this strategy.
    #[error("{0} does not hash requests: omit the hash key, or choose ip-hash")]
    HashUnused(Strategy),
    /// The preference is global and cannot be set per path.
    #[error("the preference applies to all paths: omit the preference or the path")]
    PreferenceOfPath,
    /// The limit on path overrides is reached.
    #[error("limit of {PATHS_MAX} path overrides reached; remove one first")]
    TooManyPaths,
    /// The override could not be stored, or the existing ones could not be read.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// The strategies of this agent's proxy. Clones share them.
#[derive(Debug, Clone)]
pub struct Strategies {
    records: Records,
    balancer: Balancer,
    routes: Routes,
    audit: AuditLog,
    /// Serializes decisions, so that the previous state in each audit entry is accurate and an
    /// older state is never applied after a newer one. Holds the configured strategy and
    /// preference.
    deciding: Arc<Mutex<(Strategy, Preference)>>,
    /// Whether the global override is applied.
    is_overridden: Arc<AtomicBool>,
}

impl TryFrom<StrategyText> for StrategyChoice {
    type Error = UnknownChoice;

    fn try_from(text: StrategyText) -> Result<Self, UnknownChoice> {
        Ok(Self {
            strategy: text.strategy.parse()?,
            hash: text.hash.map(|hash| hash.parse()).transpose()?,
            prefer: text.prefer.map(|prefer| prefer.parse()).transpose()?,
        })
    }
}

impl From<StrategyChoice> for StrategyText {
    fn from(choice: StrategyChoice) -> Self {
        Self {
            strategy: choice.strategy.to_string(),
            hash: choice.hash.map(|hash| hash.to_string()),
            prefer: choice.prefer.map(|prefer| prefer.to_string()),
        }
    }
}

impl Decided {
    /// The override for `path`, or the global one for `None`.
    fn about(&self, path: Option<&str>) -> Option<&StrategyChoice> {
        let order = match path {
            Some(path) => self.paths.get(path),
            None => self.all.as_ref(),
        };
        order.map(|order| &order.choice)
    }
}

impl Strategies {
    /// The balancer and routes must still have their configured settings, which become the
    /// fallback.
    pub fn new(records: Records, balancer: Balancer, routes: Routes, audit: AuditLog) -> Self {
        Self {
            deciding: Arc::new(Mutex::new((balancer.strategy(), balancer.preference()))),
            is_overridden: Arc::default(),
            records,
            balancer,
            routes,
            audit,
        }
    }

    /// The balancer of this agent's proxy.
    pub fn balancer(&self) -> &Balancer {
        &self.balancer
    }

    /// Whether an override or a setting names the strategy, even the default one.
    pub fn is_chosen(&self, settings: &Loaded) -> bool {
        self.is_overridden.load(Ordering::Relaxed)
            || settings.origins.of("proxy", "strategy") != Some(&Origin::Default)
    }

    /// The rules of this agent's proxy.
    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    /// The current overrides.
    ///
    /// # Errors
    /// [`RecordError::Read`].
    pub fn decided(&self) -> Result<Decided, RecordError> {
        let mut decided = Decided::default();
        for (key, order) in self.records.all::<StrategyOrder>(System::Proxy)? {
            match key.strip_prefix(KEY) {
                Some("") => decided.all = Some(order),
                Some(path) if path.starts_with('/') => {
                    decided.paths.insert(path.to_owned(), order);
                }
                // A newer agent may keep other things there.
                _ => {}
            }
        }
        Ok(decided)
    }

    /// Sets the override for `path`, or the global one for `None`, on all proxies. A `choice` of
    /// `None` removes it. Returns whether anything changed, once the override is on the local disk
    /// and applied to this agent's proxy.
    ///
    /// # Errors
    /// [`StrategyError`]; nothing has changed.
    pub async fn decide(
        &self,
        path: Option<&str>,
        choice: Option<StrategyChoice>,
        actor: &Actor,
    ) -> Result<bool, StrategyError> {
        check(path, choice.as_ref())?;
        let deciding = self.deciding.lock().await;
        let decided = self.decided()?;
        let before = decided.about(path);
        let is_so = match &choice {
            Some(choice) => before == Some(choice),
            // An override that cannot be parsed can be removed too.
            None => self.records.text(System::Proxy, &key(path))?.is_none(),
        };
        if is_so {
            return Ok(false);
        }
        let is_another = path.is_some() && before.is_none() && choice.is_some();
        if is_another && decided.paths.len() >= PATHS_MAX {
            return Err(StrategyError::TooManyPaths);
        }
        let order = self.audit.order(actor);
        let entry = AuditEntry {
            action: "strategy".to_owned(),
            node: ALL_NODES.to_owned(),
            order: order.clone(),
            before: state(path, before),
            after: state(path, choice.as_ref()),
        };
        let order = choice.map(|choice| StrategyOrder { choice, order });
        self.audit.write(change(path, order)?, &entry).await?;
        self.apply(*deciding)?;
        Ok(true)
    }

    /// Applies the overrides after each change, until the agent stops.
    pub async fn keep_applying(self) {
        let mut changes = self.records.changes(System::Proxy);
        loop {
            self.apply_or_log(*self.deciding.lock().await);
            changes.changed().await;
        }
    }

    /// Sets the fallback that applies without an override.
    pub async fn configure(&self, strategy: Strategy, prefer: Preference) {
        let mut configured = self.deciding.lock().await;
        *configured = (strategy, prefer);
        self.apply_or_log(*configured);
    }

    fn apply_or_log(&self, configured: (Strategy, Preference)) {
        if let Err(error) = self.apply(configured) {
            // The previous overrides stay in force. The next change triggers another attempt.
            error!(%error, "cannot read the strategy override");
        }
    }

    fn apply(&self, (strategy, prefer): (Strategy, Preference)) -> Result<(), RecordError> {
        let Decided { all, paths } = self.decided()?;
        let all = all.map(|order| order.choice);
        self.is_overridden.store(all.is_some(), Ordering::Relaxed);
        let strategy = all.as_ref().map_or(strategy, |all| all.strategy);
        if strategy != self.balancer.strategy() {
            info!(%strategy, "proxy strategy changed");
            self.balancer.set_strategy(strategy);
        }
        let prefer = all.as_ref().and_then(|all| all.prefer).unwrap_or(prefer);
        if prefer != self.balancer.preference() {
            info!(%prefer, "proxy preference changed");
            self.balancer.set_preference(prefer);
        }
        // Two operators may have taken the last slot concurrently. All agents ignore the same
        // excess overrides.
        let over = paths.len().saturating_sub(PATHS_MAX);
        let rules = paths.into_iter().take(PATHS_MAX);
        let rules = rules.map(|(path, StrategyOrder { choice, .. })| SpreadRule {
            path,
            strategy: Some(choice.strategy),
            hash: choice.hash,
        });
        let rules: Vec<_> = rules.collect();
        if self.routes.decide(all.and_then(|all| all.hash), &rules) {
            let (hash, paths) = (self.routes.hash(), rules.len());
            info!(%hash, paths, "proxy hash key or path overrides changed");
        }
        if over > 0 {
            warn!(over, "too many path overrides; the last ones are ignored");
        }
        Ok(())
    }
}

/// Validates an override.
fn check(path: Option<&str>, choice: Option<&StrategyChoice>) -> Result<(), StrategyError> {
    if let Some(path) = path.filter(|path| check_path(path).is_err()) {
        return Err(StrategyError::Path(path.to_owned()));
    }
    match choice {
        Some(choice) if choice.hash.is_some() && choice.strategy != Strategy::IpHash => {
            Err(StrategyError::HashUnused(choice.strategy))
        }
        Some(choice) if choice.prefer.is_some() && path.is_some() => {
            Err(StrategyError::PreferenceOfPath)
        }
        _ => Ok(()),
    }
}

fn change(path: Option<&str>, order: Option<StrategyOrder>) -> Result<Batch, RecordError> {
    let (batch, key) = (Batch::default(), key(path));
    Ok(match order {
        Some(order) => batch.put(System::Proxy, &key, &order)?,
        None => batch.delete(System::Proxy, &key)?,
    })
}

/// An override as the audit log shows it.
fn state(path: Option<&str>, choice: Option<&StrategyChoice>) -> Value {
    let text = choice.cloned().map(StrategyText::from);
    let (strategy, hash, prefer) = text
        .map(|text| (Some(text.strategy), text.hash, text.prefer))
        .unwrap_or_default();
    json!({ "path": path, "strategy": strategy, "hash": hash, "prefer": prefer })
}

fn key(path: Option<&str>) -> String {
    format!("{KEY}{}", path.unwrap_or_default())
}
