//! Requests the app's front page, which is the second witness beside its health check.
//!
//! One task makes these requests, one at a time, and waits long for each. A request that was abandoned would go on
//! occupying one of the app's workers, so a few of them could take down an app that only waits for a lock.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use basic_agent_cluster::records::{RecordError, Table};
use basic_agent_cluster::settings;
use basic_agent_config::Config;
use basic_agent_types::autopilot::Phase;
use basic_agent_types::candidacy::{ConditionKind, NodeCondition, Symptom};
use basic_balancer::probe::{ProbeConfig, is_http};
use http::uri::PathAndQuery;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tracing::{debug, info};

use super::Service;
use crate::probing::front_page::{Comparison, Judgement, PageKind, is_file, redirect_query};
use crate::probing::{Fault, Head, Prober, may_be_cached, uncached};

/// The usual [`PageKind`], by a hash of the settings that lead to the page.
const TABLE: Table = Table::new("agent.state.front-page");
const INTERVAL: Duration = Duration::from_secs(10);
/// An expensive page is requested less often, so that these requests take about a hundredth of one worker's time.
const INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The interval while the app has trouble.
const TROUBLE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a decision waits for the page, unless `[app] probe_timeout` is longer.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(2);
/// The same if the app responds to its health check, and so is probably only slow.
const RESPONDING_WITNESS_TIMEOUT: Duration = Duration::from_secs(8);
/// An app whose slow responses have paused for this long is no longer working through a queue.
const RUSH_PAUSE_MAX: Duration = Duration::from_secs(3);
/// A response that takes this long, while the health check does not pass either, is no page for a visitor.
const OUTAGE_MIN: Duration = Duration::from_secs(3);
/// Visitors are held during a start, which is an outage only if it takes this long.
const START_OUTAGE_MIN: Duration = Duration::from_secs(15);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const REDIRECTS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct FrontPage {
    visits: watch::Sender<Visits>,
    wanted: Notify,
    /// The last health check has failed or is late, so the page must be shown to come from the app.
    pub(super) is_needed: AtomicBool,
}

/// The requests to the current process.
#[derive(Clone, Debug, Default)]
struct Visits {
    pending_since: Option<Instant>,
    /// When the pending visit sent its latest request. It may follow redirects, and pass a cache.
    requested: Option<Instant>,
    /// The last outcome, and when it arrived.
    last: Option<(Outcome, Instant)>,
    /// The failures in a row.
    failures: u32,
    /// The shortest time that a request has taken without failing.
    cost: Option<Duration>,
}

#[derive(Clone, Debug)]
enum Outcome {
    /// The app has produced a page.
    Served,
    /// The response shows nothing about the app, as a file or a 404 does.
    Inconclusive,
    Diverted(String),
    Failed(Fault),
}

/// The way to the front page.
struct Request {
    probe: ProbeConfig,
    host: String,
    key: String,
    visits: watch::Sender<Visits>,
}

/// How long a decision waits for the page if the app shows no other progress.
fn first_wait(symptom: Symptom) -> Duration {
    match symptom {
        Symptom::Unavailable | Symptom::Error => RESPONDING_WITNESS_TIMEOUT,
        _ => WITNESS_TIMEOUT,
    }
}

/// A page that has not arrived in time counts as not served.
fn is_served(outcome: Option<&Outcome>) -> Option<bool> {
    match outcome {
        Some(Outcome::Served) => Some(true),
        Some(Outcome::Inconclusive) => None,
        _ => Some(false),
    }
}

impl Service {
    /// Returns only if this is not the app.
    pub(super) async fn watch_page(&self) {
        let mut prober = Prober::default();
        while self.is_app() {
            self.until(|state| state.life.is_up()).await;
            let epoch = self.state.borrow().life.epoch();
            tokio::select! {
                () = self.keep_visiting(&mut prober) => {}
                () = self.until(|state| state.life.epoch() != epoch) => {}
            }
            self.page.visits.send_replace(Visits::default());
        }
    }

    /// Whether the app, whose health check has this symptom, produces its front page. `None` if that page shows nothing
    /// about the app.
    pub(crate) async fn serves_page(&self, symptom: Symptom) -> Option<bool> {
        let probe_timeout = self.context.settings.borrow().app.probe_timeout;
        let mut limit = first_wait(symptom).max(probe_timeout);
        loop {
            let outcome = self.next_visit(limit).await;
            if outcome.is_some() || !self.is_in_rush() || limit >= self.context.busy_timeout() {
                return is_served(outcome.as_ref());
            }
            limit += TROUBLE_INTERVAL;
        }
    }

    pub(super) async fn serves_page_within(&self, limit: Duration) -> Option<bool> {
        is_served(self.next_visit(limit).await.as_ref())
    }

    /// Whether the app is working through a queue, in which the agent's requests wait too. Quick responses prove nothing,
    /// because a web server has those without the app.
    pub(super) fn is_in_rush(&self) -> bool {
        let slow = &self.context.forwarded.slow_responses;
        slow.has_one_within(RUSH_PAUSE_MAX)
    }

    /// Whether a request for the front page fails now. One that is merely slow does not.
    pub async fn fails_page(&self) -> bool {
        self.is_supervised()
            && matches!(
                self.next_visit(WITNESS_TIMEOUT).await,
                Some(Outcome::Failed(_))
            )
    }

    /// Fails if the front page redirects to where it should not. With `is_fresh`, it is requested for this check.
    pub(super) async fn check_page(&self, is_fresh: bool) -> Result<(), Fault> {
        let last = || Some(self.page.visits.borrow().last.clone()?.0);
        // A page that is late may still arrive before the next check.
        let outcome = if is_fresh {
            self.next_visit(WITNESS_TIMEOUT).await.or_else(last)
        } else {
            last()
        };
        match outcome {
            Some(Outcome::Diverted(path)) => Err(Fault::new(Symptom::Diverted, diversion(&path))),
            _ => Ok(()),
        }
    }

    /// What visitors get, if that is not their pages.
    pub(crate) fn page_condition(&self) -> Option<NodeCondition> {
        if !self.is_supervised() {
            return None;
        }
        let life = self.state.borrow().life.clone();
        let visits = self.page.visits.borrow().clone();
        let waited = visits.requested.map(|since| since.elapsed());
        // Visitors get their pages, only late. A web server's own timeouts are slow responses too, so this has a limit.
        let is_busy = self.is_in_rush() && waited < Some(self.context.busy_timeout());
        let is_silent = self.page.is_needed.load(Relaxed) && waited >= Some(OUTAGE_MIN) && !is_busy;
        let reason = match (life.phase(), visits.last.map(|(outcome, _)| outcome)) {
            (Phase::Stopped, _) => return None,
            (Phase::Starting, _) if life.is_overdue() && !life.checks.has_responded => {
                "it has not come back from a restart".to_owned()
            }
            (Phase::Starting, _)
                if !life.checks.has_responded
                    && life.starting_since()?.elapsed() < START_OUTAGE_MIN =>
            {
                return None;
            }
            (_, Some(Outcome::Diverted(path))) => {
                return Some(NodeCondition::new(
                    ConditionKind::PageDiverted,
                    diversion(&path),
                ));
            }
            _ if is_silent => "its front page does not respond".to_owned(),
            (_, Some(Outcome::Failed(fault))) if visits.failures > 1 => {
                // A process that has never served it may be a rollout's, which is judged by the requests that it gets.
                let symptom = visits.cost.is_some().then_some(fault.symptom);
                let reason = format!("GET /: {}", fault.message);
                return Some(
                    NodeCondition::new(ConditionKind::PagesFail, reason).with_symptom(symptom),
                );
            }
            (_, Some(Outcome::Served)) => return None,
            _ if is_busy && life.trouble() == Some(Symptom::Silent) => return None,
            (Phase::Failing, _)
                if matches!(life.trouble(), Some(Symptom::Down | Symptom::Silent)) =>
            {
                life.cause()?
            }
            _ => return None,
        };
        Some(NodeCondition::new(ConditionKind::PagesFail, reason))
    }

    /// Waits for a request for the page that may occupy the app's only worker ahead of the check of `began`. Returns
    /// whether there was one, and it has ended in its usual time.
    pub(super) async fn yield_to_page(&self, began: Instant) -> bool {
        let is_ahead = |visits: &Visits| visits.pending_since.is_some_and(|since| since < began);
        let now = self.page.visits.borrow().clone();
        let is_first = now.last.is_none() && self.is_supervised() && self.phase() == Phase::Ready;
        let limit = now
            .cost
            .map(|cost| cost * 2)
            .or(is_first.then(|| self.context.busy_timeout()));
        let Some(limit) = limit.filter(|_| is_ahead(&now)) else {
            return false;
        };
        let mut visits = self.page.visits.subscribe();
        timeout(limit, visits.wait_for(|visits| !is_ahead(visits)))
            .await
            .is_ok()
    }

    /// Has the page requested, unless a request is under way. Returns when that one began.
    pub(super) fn want_page(&self) -> Option<Instant> {
        let pending_since = self.page.visits.borrow().pending_since;
        if pending_since.is_none() {
            self.page.wanted.notify_one();
        }
        pending_since
    }

    async fn next_visit(&self, limit: Duration) -> Option<Outcome> {
        if !self.is_app() || !self.state.borrow().life.is_up() {
            return None;
        }
        let asked = Instant::now();
        let mut visits = self.page.visits.subscribe();
        // A request that is under way serves this caller too, and may have used up its time.
        let pending_since = self.want_page();
        let left =
            limit.saturating_sub(pending_since.map_or(Duration::ZERO, |since| since.elapsed()));
        let visited =
            visits.wait_for(|visits| visits.last.as_ref().is_some_and(|(_, at)| *at >= asked));
        Some(timeout(left, visited).await.ok()?.ok()?.last.clone()?.0)
    }

    async fn keep_visiting(&self, prober: &mut Prober) {
        let mut comparison = Comparison::default();
        loop {
            let is_usual =
                self.page.visits.borrow().failures == 0 && !self.page.is_needed.load(Relaxed);
            let interval = match self.is_supervised() {
                // An app that the agent does not launch gets no requests beside its health check, while that passes.
                false => Duration::MAX,
                true if is_usual && self.phase() != Phase::Starting => {
                    let cost = self.page.visits.borrow().cost;
                    cost.map_or(INTERVAL, |cost| (cost * 100).clamp(INTERVAL, INTERVAL_MAX))
                }
                true => TROUBLE_INTERVAL,
            };
            let _ = timeout(interval, self.page.wanted.notified()).await;
            self.page
                .visits
                .send_modify(|visits| visits.pending_since = Some(Instant::now()));
            let config = self.context.settings.borrow().clone();
            let outcome = match self.page_request(&config) {
                Some(request) => self.visit(request, prober, &mut comparison).await,
                None => Outcome::Inconclusive,
            };
            self.page.visits.send_modify(|visits| {
                visits.failures = if matches!(outcome, Outcome::Failed(_)) {
                    visits.failures.saturating_add(1)
                } else {
                    0
                };
                let took = visits
                    .pending_since
                    .take()
                    .filter(|_| visits.failures == 0)
                    .map(|since| since.elapsed());
                visits.cost = visits.cost.into_iter().chain(took).min();
                visits.requested = None;
                visits.last = Some((outcome, Instant::now()));
            });
        }
    }

    /// `None` if the app is not probed by HTTP.
    fn page_request(&self, config: &Config) -> Option<Request> {
        let mut probe = settings::probe(config, self.context.app.clone());
        if !is_http(&probe) {
            return None;
        }
        probe.path = PathAndQuery::from_static("/");
        let named = probe
            .options
            .headers
            .get(http::header::HOST)
            .and_then(|host| host.to_str().ok());
        let host = named.map_or_else(|| probe.target.host(), str::to_owned);
        let key =
            blake3::hash(format!("{} {host}", config.app.url).as_bytes()).to_hex()[..16].to_owned();
        let visits = self.page.visits.clone();
        Some(Request {
            probe,
            host,
            key,
            visits,
        })
    }

    async fn visit(
        &self,
        request: Request,
        prober: &mut Prober,
        comparison: &mut Comparison,
    ) -> Outcome {
        let usual = match self.usual_kind(&request) {
            Ok(usual) => usual,
            Err(error) => {
                debug!(%error, "cannot read the front page's usual kind, so none is expected or learnt");
                Some(PageKind::Varying)
            }
        };
        let visiting = async {
            let head = request.get(&request.probe, prober).await?;
            let is_needed = self.page.is_needed.load(Relaxed);
            if let Some(seen) =
                PageKind::of(&head, &request.host, "/").filter(|_| self.is_supervised())
            {
                // Learning takes two responses, and a deployment may be about to begin.
                if usual.is_none() && !comparison.has_seen_any() {
                    self.page.wanted.notify_one();
                }
                match comparison.judge(seen, usual.as_ref(), self.do_others_serve(), Instant::now())
                {
                    Judgement::Diverted(path) if !request.accepts_redirects() => {
                        return Ok(Outcome::Diverted(path));
                    }
                    Judgement::Diverted(_) => self.store_kind(&request, PageKind::Varying).await,
                    Judgement::Learn(kind) if !is_needed => {
                        // A redirect to a page that has never worked shows nothing about the healthy site.
                        request.follow(head.clone(), prober).await?;
                        // A redirect may depend on the session, and every node has its own.
                        let stranger = request.get(&request.probe, &mut Prober::default()).await?;
                        let agreed = PageKind::of(&stranger, &request.host, "/")
                            .filter(|seen| *seen == kind);
                        self.store_kind(&request, agreed.unwrap_or(PageKind::Varying))
                            .await;
                        comparison.begin_anew(Instant::now());
                    }
                    _ => {}
                }
            }
            // A web server's own redirect succeeds even while the app is broken.
            match request.follow(head, prober).await? {
                Some((probe, page)) if is_needed && !is_file(&page) => {
                    if may_be_cached(&page) {
                        request.get(&uncached(&probe), prober).await?;
                    }
                    Ok(Outcome::Served)
                }
                _ => Ok(Outcome::Inconclusive),
            }
        };
        let visited = timeout(REQUEST_TIMEOUT, visiting).await;
        match visited.unwrap_or_else(|_| Err(Fault::timed_out(REQUEST_TIMEOUT))) {
            Ok(outcome) => outcome,
            // Some APIs have never had anything but an error there.
            Err(_) if usual.is_none() && !self.page.is_needed.load(Relaxed) => {
                Outcome::Inconclusive
            }
            Err(fault) => Outcome::Failed(fault),
        }
    }

    fn do_others_serve(&self) -> bool {
        let is_healthy = |node: &Vec<NodeCondition>| {
            !node
                .iter()
                .any(|condition| condition.kind.makes_unhealthy())
        };
        !self.is_on_writer() && self.context.others().iter().any(is_healthy)
    }

    fn usual_kind(&self, request: &Request) -> Result<Option<PageKind>, RecordError> {
        self.context.records.get(TABLE, &request.key)
    }

    /// After a failure, the next visit tries again.
    async fn store_kind(&self, request: &Request, kind: PageKind) {
        let storing = self.context.records.put(TABLE, &request.key, &kind);
        match timeout(WITNESS_TIMEOUT, storing).await {
            Ok(Ok(())) => info!(?kind, "noted how the site's front page usually responds"),
            failure => debug!(?failure, "cannot store the front page's usual kind"),
        }
    }
}

impl Request {
    /// Whether the operator has named a redirect's status in `[app] probe_statuses`.
    fn accepts_redirects(&self) -> bool {
        self.probe
            .options
            .statuses
            .iter()
            .any(|range| (300..400).contains(range.start()))
    }

    async fn get(&self, probe: &ProbeConfig, prober: &mut Prober) -> Result<Head, Fault> {
        self.visits
            .send_modify(|visits| visits.requested = Some(Instant::now()));
        match prober.request(probe).await? {
            Some(head) if head.status().is_server_error() => Err(Fault::rejected(&head)),
            Some(head) => Ok(head),
            None => Err(Fault::new(Symptom::Error, "the response is no page")),
        }
    }

    /// Follows the redirects from `head` within the site, as a visitor does. Returns the page at their end, if there is
    /// one, with the request for it.
    async fn follow(
        &self,
        mut head: Head,
        prober: &mut Prober,
    ) -> Result<Option<(ProbeConfig, Head)>, Fault> {
        let mut probe = self.probe.clone();
        for _ in 0..=REDIRECTS_MAX {
            match PageKind::of(&head, &self.host, probe.path.path()) {
                Some(PageKind::Page) => return Ok(Some((probe, head))),
                Some(PageKind::Redirect(path)) => {
                    let Ok(path) = format!("{path}{}", redirect_query(&head)).parse() else {
                        break;
                    };
                    probe.path = path;
                    head = self.get(&probe, prober).await?;
                }
                _ => break,
            }
        }
        Ok(None)
    }
}

fn diversion(path: &str) -> String {
    format!(
        "its front page now redirects to {path}; if that is intended, add \"3xx\" to [app] probe_statuses"
    )
}
