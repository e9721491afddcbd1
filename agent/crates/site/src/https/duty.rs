//! What each node does for the cluster's certificates: serve the stored ones, and order when it is its turn.
//!
//! When a domain is due, a node asks all nodes for their [`Standing`]. The owner is chosen by rendezvous hashing among
//! those that respond, so a node that is down or without the domain is never waited for. After a
//! failure another node tries, in case the cause was local. Each side of a partition may order; both results are valid.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use basic_agent_cluster::keys::Keys;
use basic_agent_cluster::owner;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::rpc::Rpc;
use basic_agent_config::HttpsConfig;
use basic_agent_types::{millis, rfc3339_of_ms};
use basic_membership::{Cluster, NodeId};
use basic_os::causes::with_causes;
use basic_os::pace;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::https::domains::AWAIT_DOMAIN;
use crate::https::ports::PublicPorts;
use crate::https::resolver::{Resolver, Usable};
use crate::https::store::{Added, Attempt, Issued, Progress, Store, StoreError};
use crate::https::survey::SERVED;
use crate::https::transport::Authority;
use crate::https::{Acme, CALL_TIMEOUT, schedule};

const STANDING: &str = "acme.standing.1";
const AWAIT_CHALLENGE: &str = "acme.await-challenge.1";
const INTERVAL: Duration = Duration::from_secs(1);
/// A node is a candidate this long before a domain is due by its own clock, so that all agree on the candidates.
const CLOCK_MARGIN_MS: u64 = 60_000;
/// How long others wait for a node that is ordering. Its disk may hang.
const ORDER_MAX: Duration = Duration::from_secs(300);
/// How long a node that cannot write leaves the orders to others.
const WRITE_BACKOFF: Duration = Duration::from_secs(60);
/// Without a domain, the store is read on its own signal. This repeats a read that has failed.
const UNUSED_RELOAD_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(super) enum State {
    CatchingUp,
    Idle,
    Ordering(Instant),
    /// The store failed, so neither a certificate nor a backoff could be kept.
    Unable(String),
}

/// A node's view of one domain.
#[derive(Serialize, Deserialize)]
struct Standing {
    version: u64,
    is_candidate: bool,
    /// For any domain. The cluster has one order at a time, and therefore creates one account.
    is_ordering: bool,
}

impl Acme {
    /// Serves the stored certificates on `ports` from now on, also for the domains that are added to the cluster. The
    /// caller spawns [`Acme::follow`] and [`Acme::run`].
    pub fn open(
        config: HttpsConfig,
        (authority, resolver): (Authority, Arc<Resolver>),
        ports: PublicPorts,
        cluster: Cluster,
        records: Records,
        rpc: Rpc,
        keys: Keys,
    ) -> Arc<Self> {
        let acme = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            ports,
            survey: Mutex::default(),
            advice: Mutex::default(),
            added: watch::Sender::default(),
            store: Store::new(&config, records, keys),
            config,
            authority,
            resolver,
            cluster,
            rpc,
            state: Mutex::new(State::CatchingUp),
            loaded: Mutex::default(),
        });
        acme.load();
        let weak = Arc::downgrade(&acme);
        acme.rpc
            .handle(STANDING, move |(domain, authority): (String, String)| {
                let acme = weak
                    .upgrade()
                    .filter(|acme| acme.store.authority == authority);
                let standing = acme.and_then(|acme| acme.standing(&domain));
                async move { Ok(standing) }
            });
        let weak = Arc::downgrade(&acme);
        acme.rpc.handle(AWAIT_CHALLENGE, move |token: String| {
            let acme = weak.upgrade();
            async move {
                let acme = acme.ok_or("the agent is stopping")?;
                let mut changes = acme.store.changes();
                while acme.challenge(&token).is_none() {
                    changes.changed().await;
                }
                // The domain may have arrived with the challenge, and its ports must be open.
                acme.load();
                Ok(())
            }
        });
        let weak = Arc::downgrade(&acme);
        acme.rpc
            .handle(AWAIT_DOMAIN, move |(domain, is_added): (String, bool)| {
                let acme = weak.upgrade();
                async move {
                    let acme = acme.ok_or("the agent is stopping")?;
                    Ok(acme.await_domain(domain, is_added).await)
                }
            });
        let weak = Arc::downgrade(&acme);
        acme.rpc.handle(SERVED, move |(): ()| {
            let served = weak.upgrade().and_then(|acme| acme.served());
            async move { Ok(served) }
        });
        acme
    }

    /// Serves each certificate as it arrives. Never returns.
    pub async fn follow(self: Arc<Self>) {
        let mut changes = self.store.changes();
        loop {
            self.load();
            // The key that decrypts a certificate is in another table, and may arrive later.
            let limit = if self.domains().is_empty() {
                UNUSED_RELOAD_INTERVAL
            } else {
                CALL_TIMEOUT
            };
            let _ = pace::until_tick(limit, changes.changed()).await;
        }
    }

    /// Orders the certificates that are due. Call it once the replica has caught up. Never returns.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(
            self.keep_ordering(),
            self.keep_surveying(),
            self.keep_asking_for_advice()
        );
    }

    async fn keep_ordering(&self) {
        loop {
            *self.state.lock() = State::Idle;
            for domain in &self.ordered_domains() {
                if let Err(error) = self.order_if_due(domain).await {
                    let error = with_causes(&error);
                    warn!(
                        domain,
                        error, "cannot store the state of a certificate order"
                    );
                    *self.state.lock() = State::Unable(error);
                    sleep(WRITE_BACKOFF).await;
                }
                *self.state.lock() = State::Idle;
            }
            self.next_round(INTERVAL).await;
        }
    }

    /// The response to the authority's request for `token`.
    pub fn challenge(&self, token: &str) -> Option<String> {
        self.store.challenge(token)
    }

    /// Whether `domain` is one of this node's.
    pub fn has(&self, domain: &str) -> bool {
        self.is_configured(domain) || self.added.borrow().contains_key(domain)
    }

    /// Waits for the next tick, and then for as long as there is no domain.
    pub(crate) async fn next_round(&self, interval: Duration) {
        pace::tick(interval).await;
        self.until_used().await;
    }

    pub(crate) async fn until_used(&self) {
        if self.config.domains.is_empty() {
            let _ = self
                .added
                .subscribe()
                .wait_for(|added| !added.is_empty())
                .await;
        }
    }

    /// Those of the settings, and then the added ones.
    pub(crate) fn domains(&self) -> Vec<String> {
        let added = self.added.borrow();
        let added = added.keys().filter(|domain| !self.is_configured(domain));
        self.config.domains.iter().chain(added).cloned().collect()
    }

    pub(crate) fn ordered_domains(&self) -> Vec<String> {
        let mut domains = self.domains();
        domains.retain(|domain| self.orders(domain));
        domains
    }

    /// Whether this node may ask its authority about `domain`.
    fn orders(&self, domain: &str) -> bool {
        let is_own = |added: &Added| added.authority == self.store.authority;
        self.is_configured(domain) || self.added.borrow().get(domain).is_some_and(is_own)
    }

    /// When the next attempt may begin.
    pub(crate) fn due(&self, domain: &str, progress: &Progress) -> u64 {
        let is_ready = |node: &String| self.survey.lock().serves(node, domain);
        let known = match (&progress.attempt, &progress.issued) {
            (Some(it), _) => {
                (!it.unready.is_empty() && it.unready.iter().all(is_ready)).then_some(0)
            }
            (None, Some(issued)) => self.advised_renewal(domain, issued),
            (None, None) => None,
        };
        known.unwrap_or_else(|| progress.due())
    }

    fn is_configured(&self, domain: &str) -> bool {
        self.config.domains.iter().any(|own| own == domain)
    }

    /// Makes `domain` due now, whatever its expiry and backoff, with a new order and a new key.
    pub async fn renew(&self, domain: &str) -> Result<(), StoreError> {
        let last = self.store.progress(domain)?.into_attempt();
        let mut attempt = Attempt {
            replaces: last.replaces,
            ..Attempt::default()
        };
        self.store.put_attempt(domain, &mut attempt).await
    }

    /// Stores a challenge, and waits until the nodes have it, because the authority may ask any of them.
    pub(crate) async fn publish(&self, token: &str, response: &str) -> Result<(), StoreError> {
        self.store.put_challenge(token, response).await?;
        // A node that does not confirm may not be in DNS at all, so only the authority can tell whether it matters.
        self.rpc
            .call_all::<()>(AWAIT_CHALLENGE, &token, CALL_TIMEOUT)
            .await;
        Ok(())
    }

    /// What keeps this node from serving or ordering the certificate of `domain`.
    pub(crate) fn local_error(&self, domain: &str) -> Option<String> {
        if let State::Unable(error) = &*self.state.lock() {
            return Some(error.clone());
        }
        if !self.orders(domain) {
            return Some(format!(
                "it was added for another [proxy] acme_directory than this node's; give all nodes the same, and run \
                 `basic-agent certificates add {domain}`"
            ));
        }
        self.loaded.lock().get(domain)?.as_ref().err().cloned()
    }

    /// Brings the domains, the certificates and the ports in line with the records.
    pub(crate) fn load(&self) {
        // Held throughout, so that an earlier call cannot undo a later one.
        let mut loaded = self.loaded.lock();
        if !self.ports.is_witness {
            match self.store.added() {
                Ok(added) => drop(self.added.send_replace(added)),
                Err(error) => warn!(
                    error = with_causes(&error),
                    "cannot read the cluster's domains"
                ),
            }
        }
        let domains = self.domains();
        self.resolver.set_domains(&domains);
        loaded.retain(|domain, _| domains.contains(domain));
        for domain in &domains {
            let Some(stored) = self.store.best(domain).transpose() else {
                continue;
            };
            let stored = stored.map_err(|error| with_causes(&error));
            if loaded.get(domain) != Some(&stored) {
                let served = stored.and_then(|issued| self.serve(domain, issued));
                loaded.insert(domain.clone(), served);
            }
        }
        self.ports.apply(self, !domains.is_empty());
    }

    fn serve(&self, domain: &str, issued: Issued) -> Result<Issued, String> {
        let key = self
            .store
            .decrypt(&issued.key)
            .map_err(|error| with_causes(&error))?;
        let usable =
            Usable::new(domain, &issued.chain, key).map_err(|error| with_causes(&error))?;
        self.resolver.serve(domain, &usable);
        info!(
            domain,
            expires = rfc3339_of_ms(issued.expires),
            "serving a certificate"
        );
        Ok(issued)
    }

    fn standing(&self, domain: &str) -> Option<Standing> {
        // The state is read first: an order stores its result before it ends.
        let state = self.state.lock().clone();
        let progress = self.store.progress(domain).ok()?;
        let is_ordering = matches!(state, State::Ordering(since) if since.elapsed() < ORDER_MAX);
        let is_able = is_ordering || matches!(state, State::Idle);
        let is_due = self.due(domain, &progress) <= millis(SystemTime::now()) + CLOCK_MARGIN_MS;
        Some(Standing {
            version: progress.version(),
            is_candidate: is_able && is_due && self.orders(domain),
            is_ordering,
        })
    }

    async fn order_if_due(&self, domain: &str) -> Result<(), StoreError> {
        let progress = self.store.progress(domain)?;
        let version = progress.version();
        let due = self.due(domain, &progress);
        let mut attempt = progress.into_attempt();
        if due > millis(SystemTime::now()) || !self.is_owner(domain, version, &attempt).await {
            return Ok(());
        }
        *self.state.lock() = State::Ordering(Instant::now());
        // Nodes that have just started may have seen different candidates. At least one notices the other now.
        if self.candidates(domain, version).await.is_none() {
            return Ok(());
        }
        info!(domain, "ordering a certificate");
        // A node that cannot write finds out here, before it uses up any of the authority's limits.
        self.store.put_attempt(domain, &mut attempt).await?;
        let Err(failure) = self.order(domain, &mut attempt).await else {
            info!(domain, "obtained a certificate");
            return Ok(());
        };
        schedule::back_off(&mut attempt, &failure, millis(SystemTime::now()));
        let retry = rfc3339_of_ms(attempt.not_before);
        warn!(domain, error = %failure, retry, "cannot obtain a certificate");
        attempt.node = self.cluster.identity().id.to_string();
        self.store.put_attempt(domain, &mut attempt).await
    }

    async fn is_owner(&self, domain: &str, version: u64, attempt: &Attempt) -> bool {
        let mut candidates = self.candidates(domain, version).await.unwrap_or_default();
        if candidates.len() > 1 {
            candidates.retain(|node| node.as_str() != attempt.node);
        }
        let job = format!("certificates {} {}", attempt.outages, attempt.refusals);
        let members = self.cluster.members();
        let candidates = members
            .iter()
            .filter(|member| candidates.contains(&member.id));
        owner::of(&job, candidates).is_some_and(|owner| owner.is_self)
    }

    /// The nodes that could order now. `None` if another one is ordering, or `version` is out of date.
    async fn candidates(&self, domain: &str, version: u64) -> Option<Vec<NodeId>> {
        let question = (domain, &self.store.authority);
        let responses = self
            .rpc
            .call_all::<Option<Standing>>(STANDING, &question, CALL_TIMEOUT);
        let mut candidates = Vec::new();
        for (node, response) in responses.await {
            let is_other = node != self.cluster.identity().id;
            match response {
                Ok(Some(it)) if (it.is_ordering && is_other) || it.version > version => {
                    return None;
                }
                Ok(Some(it)) if it.is_candidate && it.version == version => candidates.push(node),
                _ => {}
            }
        }
        Some(candidates)
    }
}

impl fmt::Debug for Acme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acme").finish_non_exhaustive()
    }
}
