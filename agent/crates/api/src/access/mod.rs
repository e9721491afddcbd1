//! Authenticates and authorizes every request before it is routed, and applies tenants' limits.

pub(crate) mod accounts;
mod local;
pub(crate) mod policy;
mod routes;
pub(crate) mod socket;

use std::fmt;
use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use basic_agent_cluster::access::{Tenants, Token, Tokens};
use basic_agent_cluster::instrumentation::{Encoder, Monitored};
use basic_agent_cluster::operations::AuditLog;
use basic_agent_config::Auth;
use basic_agent_types::access::{Role, TENANT_HEADER, Tenant};
use basic_agent_types::finding::Finding;
use basic_membership::{AnnouncedState, Cluster};
use futures_util::{StreamExt as _, stream};

use crate::caller::Caller;
use crate::problem::Problem;
use crate::{Parts, Replicas};
use accounts::Class;
pub use local::LocalAccess;
use policy::Rule;
pub(crate) use routes::routes;

/// A request with one of these headers comes from a proxy, whose account says nothing about the client.
const FORWARDED: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// The other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) address: IpAddr,
    /// Its account, if it is on this host.
    pub(crate) user: Option<u32>,
}

/// What a request may do without a token.
#[derive(Clone, Copy, PartialEq)]
enum Grant {
    Nothing,
    /// This request, but nothing that depends on a role.
    Request,
    FirstToken,
    Admin,
}

/// The API's access control.
#[derive(Debug)]
pub(crate) struct Access {
    tokens: Tokens,
    tenants: Tenants,
    cluster: Cluster,
    audit: AuditLog,
    replicas: Replicas,
    local: Arc<LocalAccess>,
    auth: Auth,
    insecure: bool,
    unauthorized: AtomicU64,
    forbidden: AtomicU64,
}

impl Access {
    pub(crate) fn new(parts: &Parts, local: Arc<LocalAccess>) -> Self {
        let (records, audit) = (&parts.records, parts.operations.audit());
        Self {
            tokens: Tokens::new(records.clone(), audit.clone()),
            tenants: Tenants::new(parts.replica.clone(), records.clone(), audit.clone()),
            cluster: parts.cluster.clone(),
            audit: audit.clone(),
            replicas: parts.replicas.clone(),
            local,
            auth: parts.config.access.auth,
            insecure: parts.config.peer.insecure,
            unauthorized: AtomicU64::default(),
            forbidden: AtomicU64::default(),
        }
    }

    /// Loads tokens and limits when first polled, then applies changes. Never returns.
    pub(crate) async fn follow(&self) {
        tokio::join!(
            self.tokens.follow(),
            self.tenants.follow(),
            self.local.follow()
        );
    }

    /// Passes a permitted request to `route`, with a [`Caller`] among its extensions.
    pub(crate) async fn serve<B, F: Future<Output = Response>>(
        self: &Arc<Self>,
        mut client: Client,
        mut request: Request<B>,
        route: impl FnOnce(Request<B>) -> F,
    ) -> Result<Response, Problem> {
        let reads = matches!(*request.method(), Method::GET | Method::HEAD);
        if FORWARDED
            .iter()
            .any(|name| request.headers().contains_key(*name))
        {
            client.user = None;
        }
        let grant = self
            .grant(client, request.method(), request.uri().path())
            .await;
        let caller = self.authorize(client, grant, reads, &request)?;
        let (token, account) = (caller.token.clone(), caller.account.clone());
        if account
            .as_ref()
            .is_some_and(|account| !account.admit_request())
        {
            return Err(over_limit("rate-limited", "requests per second"));
        }
        request.extensions_mut().insert(caller);
        let own_id = self.cluster.identity().id.as_str();
        let changes_records =
            !reads && policy::changes_records(request.method(), request.uri().path(), own_id);
        // A long poll ends with its token. A write that has begun is allowed to finish.
        let response = tokio::select! {
            biased;
            response = route(request) => response,
            () = self.invalidated(token.as_deref().filter(|_| reads)) => self.invalid_token().into_response(),
        };
        if changes_records && response.status().is_success() {
            // Other requests must not carry the memory of this wait.
            Box::pin(self.replicas.confirm_records()).await?;
        }
        if response.body().size_hint().exact().is_some() {
            return Ok(response);
        }

        let content_type = response.headers().get(header::CONTENT_TYPE);
        let is_watch = content_type.is_some_and(|kind| kind == "text/event-stream");
        let watch = account
            .filter(|_| is_watch)
            .map(|account| {
                account
                    .admit_watch()
                    .ok_or_else(|| over_limit("too-many-watches", "watches"))
            })
            .transpose()?;
        let access = Arc::clone(self);
        let invalidated = async move {
            access.invalidated(token.as_deref()).await;
            drop(watch);
        };
        Ok(response.map(|body| cut_off(body, invalidated, is_watch)))
    }

    fn authorize<B>(
        &self,
        client: Client,
        mut grant: Grant,
        reads: bool,
        request: &Request<B>,
    ) -> Result<Caller, Problem> {
        let token = if reads && self.has_status_token(request) {
            grant = Grant::Request;
            None
        } else {
            self.authenticate(request.headers())?
        };
        let (role, confined) = match &token {
            Some(token) => (Some(token.role), token.tenant.as_ref()),
            None => ((grant == Grant::Admin).then_some(Role::Admin), None),
        };
        let selected = selected_tenant(request.headers())?;
        let tenant = selected.or_else(|| confined.cloned()).unwrap_or_default();
        let path = request.uri().path();
        let rule = policy::rule(reads, path);
        match (rule, role, confined) {
            (Rule::Public, ..) => {}
            (_, None, _) if grant != Grant::Nothing => {}
            (_, None, _) if client.user.is_some() && self.accounts().is_some() => {
                let problem = self.unauthorized("the API is closed to this account");
                return Err(problem.with_next("run the command with sudo, or pass a token from `sudo basic-agent access create`"));
            }
            (_, None, _) => return Err(self.unauthorized("this request needs an access token")),
            (Rule::Cluster(_), _, Some(_)) => return Err(self.forbidden("a cluster-wide token")),
            (_, _, Some(own)) if *own != tenant => {
                return Err(self.forbidden(format_args!("a token for the tenant {tenant}")));
            }
            (Rule::Tenant(needed) | Rule::Cluster(needed), Some(role), _) if role < needed => {
                return Err(self.forbidden(format_args!("the {} role", needed.as_str())));
            }
            _ => {}
        }
        if !tenant.is_default() && policy::rejects_tenant(path) {
            return Err(Problem::bad_request(
                "this request cannot be restricted to a tenant; omit Basic-Tenant or --tenant",
            ));
        }
        let account = matches!(rule, Rule::Tenant(_)).then(|| self.tenants.account(&tenant));
        Ok(Caller {
            client,
            is_local: client.address.is_loopback()
                || client.user.is_some() && self.accounts().is_some(),
            token,
            role,
            tenant,
            account,
        })
    }

    fn authenticate(&self, headers: &HeaderMap) -> Result<Option<Arc<Token>>, Problem> {
        let Some(secret) = bearer(headers) else {
            return Ok(None);
        };
        match self.tokens.verify(secret) {
            Some(token) => Ok(Some(token)),
            // Until the cluster uses tokens, credentials meant for a gateway in front of it are ignored.
            None if !secret.starts_with(Tokens::PREFIX) && self.tokens.is_unused() => Ok(None),
            None => Err(self.invalid_token()),
        }
    }

    fn has_status_token<B>(&self, request: &Request<B>) -> bool {
        request.uri().path() == "/v1/status"
            && bearer(request.headers()).is_some_and(|secret| self.local.is_status_token(secret))
    }

    /// The accounts, if the API goes by them.
    fn accounts(&self) -> Option<&accounts::Accounts> {
        self.local
            .goes_by_accounts()
            .then_some(&self.local.accounts)
    }

    async fn grant(&self, client: Client, method: &Method, path: &str) -> Grant {
        // The futures of look-ups are boxed to keep the future of every request small.
        if let Some(accounts) = self.accounts() {
            let Some(user) = client.user else {
                return Grant::Nothing;
            };
            return match Box::pin(accounts.class_of(user)).await {
                Class::Admin => Grant::Admin,
                class if class >= policy::class(method, path) => Grant::Request,
                _ => Grant::Nothing,
            };
        }
        let is_loopback = client.address.is_loopback();
        let creates_token = method == Method::POST && path == "/v1/access/tokens";
        match self.auth {
            Auth::Auto if is_loopback || self.insecure => Grant::Admin,
            Auth::Remote if is_loopback => Grant::Admin,
            Auth::Always
                if is_loopback && creates_token && Box::pin(self.may_bootstrap(client)).await =>
            {
                Grant::FirstToken
            }
            _ => Grant::Nothing,
        }
    }

    /// Whether a loopback client may create the first token. A node that is still catching up cannot know that it is the first.
    async fn may_bootstrap(&self, client: Client) -> bool {
        let is_root = rustix::process::geteuid().is_root();
        let is_allowed = match client.user {
            Some(user) if is_root => self.local.accounts.class_of(user).await == Class::Admin,
            _ => !is_root,
        };
        is_allowed
            && self.cluster.metadata().announced == AnnouncedState::Active
            && self.tokens.is_unused()
    }

    async fn invalidated(&self, token: Option<&Token>) {
        match token {
            // Boxed to keep the future of every request small.
            Some(token) => Box::pin(self.tokens.invalidated(token)).await,
            None => pending().await,
        }
    }

    fn invalid_token(&self) -> Problem {
        self.unauthorized("the access token is unknown, expired or revoked")
    }

    fn unauthorized(&self, detail: &str) -> Problem {
        self.unauthorized.fetch_add(1, Relaxed);
        Problem::new(StatusCode::UNAUTHORIZED, detail).with_next(
            "get a token with `basic-agent access create`; pass it in BASIC_AGENT_TOKEN, --token-file or `Authorization: Bearer`",
        )
    }

    fn forbidden(&self, needed: impl fmt::Display) -> Problem {
        self.forbidden.fetch_add(1, Relaxed);
        Problem::new(
            StatusCode::FORBIDDEN,
            format!("this request needs {needed}"),
        )
        .with_next("`basic-agent access whoami` shows the token's role and tenant")
    }
}

impl Monitored for Access {
    fn findings(&self) -> Vec<Finding> {
        [self.tokens.findings(), self.tenants.findings()].concat()
    }

    fn metrics(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        let denied = [
            ("unauthorized", &self.unauthorized),
            ("forbidden", &self.forbidden),
        ]
        .map(|(reason, count)| ([("reason", reason)], count.load(Relaxed)));
        encoder.counters("access_denied", "API requests that were denied", denied)?;
        self.tokens.metrics(encoder)?;
        self.tenants.metrics(encoder)
    }
}

/// The secret in the `Authorization` header. It is empty for another scheme.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?;
    match value.to_str().ok().and_then(|text| text.split_once(' ')) {
        Some((scheme, secret)) if scheme.eq_ignore_ascii_case("bearer") => Some(secret.trim()),
        _ => Some(""),
    }
}

fn selected_tenant(headers: &HeaderMap) -> Result<Option<Tenant>, Problem> {
    let name = headers.get(TENANT_HEADER);
    let tenant = name.map(|name| name.to_str().unwrap_or_default().parse());
    tenant.transpose().map_err(Problem::bad_request)
}

fn over_limit(code: &str, unit: &str) -> Problem {
    let detail = format!("the tenant has reached its limit of {unit} on this node");
    Problem::new(StatusCode::TOO_MANY_REQUESTS, detail)
        .with_code(code)
        .with_next("retry later, or raise the limit with `basic-agent tenant set`")
}

/// Ends a body when `end` completes. A download fails, so that it is not mistaken for a complete one.
fn cut_off(body: Body, end: impl Future<Output = ()> + Send + 'static, is_watch: bool) -> Body {
    let mut chunks = body.into_data_stream().take_until(Box::pin(end));
    Body::from_stream(stream::poll_fn(move |context| {
        let next = chunks.poll_next_unpin(context);
        if !is_watch && chunks.take_result().is_some() {
            return Some(Err(axum::Error::new("the token is no longer valid"))).into();
        }
        next
    }))
}
