//! Applies changed settings to a running agent. Every fallible step comes first, so a change
//! applies atomically.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use basic_agent_config::{Config, ConfigErrors, LiveConfig, Loaded};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::settings::SettingsStatus;
use basic_balancer::{AffinityKeys, Reconfigure};
use basic_membership::{Cluster, MetadataError};
use serde_json::json;
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::instrumentation::{Encoder, Monitored, telemetry};
use crate::operations::{Actor, AuditLog, Strategies};
use crate::settings::{self, rehearsal};

/// How long reading the file may take, for example on a network file system.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the previous settings stay in force.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// The new ones are invalid.
    #[error("{}", .0.one_line())]
    Invalid(#[from] ConfigErrors),
    /// The file system does not respond.
    #[error("the configuration could not be read within {READ_TIMEOUT:?}")]
    Timeout,
    /// The labels or the weight cannot be announced.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The agent is stopping.
    #[error(transparent)]
    Interrupted(#[from] JoinError),
}

/// The running parts that a reload changes.
#[derive(Debug)]
pub struct Parts {
    /// For the features that follow the settings themselves.
    pub settings: watch::Sender<Arc<Config>>,
    /// For routes and timeouts.
    pub proxy: Reconfigure,
    /// For the strategy and the preference.
    pub strategies: Strategies,
    /// For the labels and the weight.
    pub cluster: Cluster,
    /// Records each reload of the local file that changes something.
    pub audit: AuditLog,
}

/// Applies one change of settings at a time.
#[derive(Debug)]
pub struct Reloader {
    parts: Parts,
    startup: LiveConfig,
    live: Mutex<LiveConfig>,
    history: watch::Sender<History>,
    loaded: watch::Sender<Loaded>,
}

#[derive(Debug, Default)]
struct History {
    status: SettingsStatus,
    /// The last error of each [`Source`], until that source is accepted.
    errors: [Option<String>; 2],
    applied: u64,
    rejected: u64,
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Local,
    Shared,
}

impl Reloader {
    /// For an agent that was started with `loaded`.
    pub fn new(loaded: Loaded, parts: Parts) -> Arc<Self> {
        let startup = LiveConfig::new(loaded).with_root(rustix::process::geteuid().is_root());
        Arc::new(Self {
            parts,
            loaded: watch::Sender::new(startup.loaded().clone()),
            live: Mutex::new(startup.clone()),
            startup,
            history: watch::Sender::default(),
        })
    }

    /// The settings in force, with their origins.
    pub fn loaded(&self) -> watch::Receiver<Loaded> {
        self.loaded.subscribe()
    }

    /// The outcome of the last reloads.
    pub fn status(&self) -> SettingsStatus {
        self.history.borrow().status.clone()
    }

    /// Reads the node's own file again. It finishes even if the caller stops waiting.
    pub async fn reload(self: Arc<Self>, actor: Actor) -> Result<SettingsStatus, ReloadError> {
        tokio::spawn(async move {
            let status = self.change(Source::Local, LiveConfig::reread).await?;
            if !status.applied.is_empty()
                && let Err(error) = self
                    .parts
                    .audit
                    .note("reload", &actor, json!({"applied": status.applied}))
                    .await
            {
                warn!(%error, "cannot record the reload in the audit log");
            }
            Ok(status)
        })
        .await?
    }

    /// The cluster-wide keys whose values this node overrides with others.
    pub async fn ignored(&self) -> Vec<String> {
        self.live.lock().await.ignored()
    }

    /// Validates cluster-wide settings before they are stored. This blocks.
    pub fn check_shared(&self, content: &[u8]) -> Result<(), ConfigErrors> {
        self.startup.check_shared(content)
    }

    /// The keys that the node's file changes now and that need a restart. This blocks, and applies nothing.
    pub fn restart_required_by_file(&self) -> Result<Vec<String>, ConfigErrors> {
        Ok(self.startup.reread()?.restart_required().to_vec())
    }

    /// Replaces the cluster-wide settings.
    pub async fn set_shared(&self, mut content: Vec<u8>) -> Result<(), ReloadError> {
        if self.startup.config().node.is_rehearsal() {
            content = rehearsal::restrict_shared(content);
        }
        self.change(Source::Shared, move |live| live.with_shared(&content))
            .await
            .map(drop)
    }

    async fn change(
        &self,
        source: Source,
        load: impl FnOnce(&LiveConfig) -> Result<LiveConfig, ConfigErrors> + Send + 'static,
    ) -> Result<SettingsStatus, ReloadError> {
        let mut live = self.live.lock().await;
        let outcome = async {
            let current = live.clone();
            let loading = timeout(READ_TIMEOUT, spawn_blocking(move || load(&current)));
            let next = loading.await.map_err(|_| ReloadError::Timeout)???;
            self.apply(live.config(), next.config()).await?;
            let applied = next.changed_since(&live);
            self.loaded.send_replace(next.loaded().clone());
            *live = next;
            Ok::<_, ReloadError>(applied)
        }
        .await;
        self.history.send_modify(|history| {
            match &outcome {
                Ok(applied) => {
                    info!(?source, ?applied, restart_required = ?live.restart_required(), "settings reloaded");
                    history.applied += 1;
                    history.status.applied.clone_from(applied);
                    history.status.restart_required = live.restart_required().to_vec();
                    history.status.overridden = live.overridden();
                }
                Err(error) => {
                    warn!(?source, %error, "settings rejected; the previous ones stay in force");
                    history.rejected += 1;
                }
            }
            history.errors[source as usize] = outcome.as_ref().err().map(ToString::to_string);
            history.status.error = history.errors.iter().flatten().next().cloned();
        });
        outcome.map(|_| self.status())
    }

    async fn apply(&self, before: &Config, config: &Config) -> Result<(), MetadataError> {
        if before == config {
            return Ok(());
        }
        let parts = &self.parts;
        parts
            .cluster
            .set_metadata(|metadata| {
                metadata.weight = config.app.weight.into();
                metadata.labels.clone_from(&config.node.labels);
            })
            .await?;
        let balancer = settings::balancer(config);
        parts
            .strategies
            .configure(balancer.strategy, balancer.prefer)
            .await;
        // A running proxy keeps its affinity keys.
        let unused = AffinityKeys::new(Vec::new());
        parts
            .proxy
            .apply(&settings::proxy(config, parts.cluster.identity(), &unused));
        telemetry::set_level(&config.log.level);
        parts.settings.send_replace(Arc::new(config.clone()));
        Ok(())
    }
}

impl Monitored for Reloader {
    fn findings(&self) -> Vec<Finding> {
        let status = self.status();
        let node = &self.parts.cluster.identity().id;
        let finding = if let Some(error) = status.error {
            Finding::warning(
                Kind::SettingsInvalid,
                format!("{node} rejected new settings and keeps the previous ones"),
            )
            .cause("the new settings are invalid or unreadable")
            .evidence(error)
            .next("correct the file, then run `basic-agent reload` or publish it again")
        } else if status.restart_required.is_empty() {
            return Vec::new();
        } else {
            Finding::warning(
                Kind::RestartRequired,
                format!("{node} has changed settings that need a restart"),
            )
            .cause("these settings are read only at startup")
            .evidence(status.restart_required.join(", "))
            .next("restart the agent, or revert the change and run `basic-agent reload`")
        };
        vec![finding.about(node)]
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let history = self.history.borrow();
        encoder.counters(
            "settings_reloads",
            "Reloads of the agent's settings",
            [
                ([("result", "applied")], history.applied),
                ([("result", "rejected")], history.rejected),
            ],
        )?;
        encoder.flag(
            "settings_restart_required",
            "Whether changed settings need a restart",
            !history.status.restart_required.is_empty(),
        )
    }
}
