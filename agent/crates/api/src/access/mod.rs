//! Authenticates and authorizes every request before it is routed, and applies tenants' limits.

pub(crate) mod policy;
mod routes;

use std::fmt;
use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use basic_agent_api_types::access::{Role, TENANT_HEADER, Tenant};
use basic_agent_api_types::exact::Finding;
use basic_agent_config::Auth;
use basic_agent_control::access::{Tenants, Token, Tokens};
use basic_agent_control::instrumentation::{Encoder, Monitored};
use basic_membership::{AnnouncedState, Cluster};
use futures_util::{StreamExt as _, stream};

use crate::Parts;
use crate::caller::Caller;
use crate::problem::Problem;
use policy::Rule;
pub(crate) use routes::routes;

/// The API's access control.
#[derive(Debug)]
pub(crate) struct Access {
    tokens: Tokens,
    tenants: Tenants,
    cluster: Cluster,
    auth: Auth,
    insecure: bool,
    unauthorized: AtomicU64,
    forbidden: AtomicU64,
}

impl Access {
    pub(crate) fn new(parts: &Parts) -> Self {
        let (records, audit) = (&parts.records, parts.operations.audit());
        Self {
            tokens: Tokens::new(records.clone(), audit.clone()),
            tenants: Tenants::new(parts.replica.clone(), records.clone(), audit.clone()),
            cluster: parts.cluster.clone(),
            auth: parts.config.access.auth,
            insecure: parts.config.peer.insecure,
            unauthorized: AtomicU64::default(),
            forbidden: AtomicU64::default(),
        }
    }

    /// Loads tokens and limits when first polled, then applies changes. Never returns.
    pub(crate) async fn follow(&self) {
        tokio::join!(self.tokens.follow(), self.tenants.follow());
    }

    /// Passes a permitted request to `route`, with a [`Caller`] among its extensions.
    pub(crate) async fn serve<B, F: Future<Output = Response>>(
        self: &Arc<Self>,
        address: IpAddr,
        mut request: Request<B>,
        route: impl FnOnce(Request<B>) -> F,
    ) -> Result<Response, Problem> {
        let reads = matches!(*request.method(), Method::GET | Method::HEAD);
        let caller = self.authorize(address, reads, &request)?;
        let (token, account) = (caller.token.clone(), caller.account.clone());
        if account
            .as_ref()
            .is_some_and(|account| !account.admit_request())
        {
            return Err(over_limit("rate-limited", "requests per second"));
        }
        request.extensions_mut().insert(caller);
        // A long poll ends with its token. A write that has begun is allowed to finish.
        let response = tokio::select! {
            biased;
            response = route(request) => response,
            () = self.invalidated(token.as_deref().filter(|_| reads)) => self.invalid_token().into_response(),
        };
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
        address: IpAddr,
        reads: bool,
        request: &Request<B>,
    ) -> Result<Caller, Problem> {
        let token = self.authenticate(request.headers())?;
        let (role, confined) = match &token {
            Some(token) => (Some(token.role), token.tenant.as_ref()),
            None => (self.trusts(address).then_some(Role::Admin), None),
        };
        let selected = selected_tenant(request.headers())?;
        let tenant = selected.or_else(|| confined.cloned()).unwrap_or_default();
        let path = request.uri().path();
        let rule = policy::rule(reads, path);
        match (rule, role, confined) {
            (Rule::Public, ..) => {}
            (_, None, _) if self.is_bootstrap(address, request) => {}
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
            address,
            token,
            role,
            tenant,
            account,
        })
    }

    fn authenticate(&self, headers: &HeaderMap) -> Result<Option<Arc<Token>>, Problem> {
        let Some(value) = headers.get(header::AUTHORIZATION) else {
            return Ok(None);
        };
        let secret = match value.to_str().ok().and_then(|text| text.split_once(' ')) {
            Some((scheme, secret)) if scheme.eq_ignore_ascii_case("bearer") => secret.trim(),
            _ => "",
        };
        match self.tokens.verify(secret) {
            Some(token) => Ok(Some(token)),
            // Until the cluster uses tokens, credentials meant for a gateway in front of it are ignored.
            None if !secret.starts_with(Tokens::PREFIX) && self.tokens.is_unused() => Ok(None),
            None => Err(self.invalid_token()),
        }
    }

    fn trusts(&self, address: IpAddr) -> bool {
        match self.auth {
            Auth::Auto => address.is_loopback() || self.insecure,
            Auth::Remote => address.is_loopback(),
            Auth::Always => false,
        }
    }

    /// Whether a local client is creating the first token. A node that is still catching up cannot know that.
    fn is_bootstrap<B>(&self, address: IpAddr, request: &Request<B>) -> bool {
        address.is_loopback()
            && request.method() == Method::POST
            && request.uri().path() == "/v1/access/tokens"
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
    fn exact_findings(&self) -> Vec<Finding> {
        [self.tokens.exact_findings(), self.tenants.exact_findings()].concat()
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
