//! Has the helper install the packages that this host lacks of a snapshot.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use super::{Mirror, helper};
use crate::error::Result;
use crate::snapshot::{self, Blob, Wanted};
use crate::system::Work;

/// Each attempt asks all of apt's sources for their lists.
pub(super) const ATTEMPT_INTERVAL: Duration = Duration::from_secs(300);

/// What the last run of apt has left to do.
pub(super) struct Attempt {
    remaining: Work,
    /// Set if it has failed. Otherwise the rest is dependencies that no source has.
    next: Option<Instant>,
}

impl Mirror {
    /// Returns whether apt has run. Its failure is reported, and does not keep the snapshot's files from this host.
    pub(super) async fn follow_packages(
        self: &Arc<Self>,
        index: Blob,
        which: Wanted,
    ) -> Result<bool> {
        let outstanding =
            || self.locked(move |this| snapshot::package_work(&this.store, index, which));
        let work = outstanding().await?;
        if work.is_empty() {
            *self.package_attempt.lock() = None;
            self.update(|own| own.package_failure = None);
            return Ok(false);
        }
        let is_repeated = self.package_attempt.lock().as_ref().is_some_and(|last| {
            last.remaining == work && last.next.is_none_or(|next| Instant::now() < next)
        });
        if is_repeated {
            return Ok(false);
        }
        info!(
            missing_or_outdated = work.install.len(),
            "installing the writer's packages"
        );
        let protected = self
            .locked(|this| snapshot::protected(&this.settings()))
            .await?;
        let outcome = self
            .ask_helper(helper::Request::Packages {
                index,
                which,
                protected,
            })
            .await;
        let failure = outcome.err().map(|error| error.to_string());
        if let Some(cause) = &failure {
            warn!(cause, "cannot install the writer's packages");
        }
        let attempt = Attempt {
            remaining: outstanding().await?,
            next: failure.as_ref().map(|_| Instant::now() + ATTEMPT_INTERVAL),
        };
        *self.package_attempt.lock() = Some(attempt);
        self.update(|own| own.package_failure = failure);
        Ok(true)
    }

    /// A new writer may have taken the last snapshot's files without waiting for its packages.
    pub(super) async fn complete_packages(self: &Arc<Self>) -> Result<()> {
        let state = self.state().await?;
        match state.current() {
            Some(head) if !state.lacking_packages.is_empty() => {
                self.follow_packages(head.index, Wanted::Lacking).await?;
                self.locked(|this| {
                    let mut state = this.store.state()?;
                    let installed = crate::system::dpkg::installed()?;
                    state
                        .lacking_packages
                        .retain(|name| !installed.contains_key(name));
                    this.store.set_state(&state)
                })
                .await
            }
            _ => {
                self.update(|own| own.package_failure = None);
                Ok(())
            }
        }
    }
}
