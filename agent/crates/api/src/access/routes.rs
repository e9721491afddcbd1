//! `/v1/access` and `/v1/tenants`.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_cluster::access::{QuotaError, TokenError};
use basic_agent_types::Attribution;
use basic_agent_types::access::{
    AccessIdentity, AccessPolicy, AccessPolicyOutcome, AccessToken, AccessTokens, NewAccessPolicy,
    NewToken, Role, Tenant, TenantLimits, TenantList, TenantStatus,
};
use tokio::time::Instant;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Access;
use crate::caller::Caller;
use crate::extract::{JsonBody, Named, Params, WAIT_DEFAULT};
use crate::problem::{Problem, Reply};

pub(crate) fn routes(access: Arc<Access>) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(identity))
        .routes(routes!(policy, set_policy))
        .routes(routes!(tokens, create))
        .routes(routes!(revoke))
        .routes(routes!(tenants))
        .routes(routes!(tenant, set_limits))
        .with_state(access)
}

/// Shows the caller's name, role and tenant.
#[utoipa::path(get, path = "/v1/access/self", responses((status = 200, body = AccessIdentity)))]
async fn identity(caller: Caller) -> Json<AccessIdentity> {
    let token = caller.token.as_deref();
    Json(AccessIdentity {
        name: token.map(|token| token.name.clone()),
        role: caller.role,
        tenant: token.and_then(|token| token.tenant.clone()),
    })
}

/// Shows whether this node's API is closed to its host's accounts, and what else they can reach.
#[utoipa::path(get, path = "/v1/access/policy", responses((status = 200, body = AccessPolicy)))]
async fn policy(State(access): State<Arc<Access>>) -> Json<AccessPolicy> {
    Json(access.local.policy())
}

/// Makes the API of all nodes go by the caller's account, or ends that.
#[utoipa::path(put, path = "/v1/access/policy", params(Attribution), request_body = NewAccessPolicy, responses((status = 200, body = AccessPolicyOutcome)))]
async fn set_policy(
    State(access): State<Arc<Access>>,
    Params(Attribution { by, why }): Params<Attribution>,
    caller: Caller,
    JsonBody(new): JsonBody<NewAccessPolicy>,
) -> Reply<AccessPolicyOutcome> {
    caller.require_verified_admin("closing or opening the API")?;
    let action = if new.closed {
        "access-close"
    } else {
        "access-open"
    };
    let actor = caller.actor(by, why)?;
    access
        .audit
        .note(action, &actor, serde_json::json!(new))
        .await?;
    Ok(Json(access.local.set(new.closed).await?))
}

/// Lists the tokens, without their secrets.
#[utoipa::path(get, path = "/v1/access/tokens", responses((status = 200, body = AccessTokens)))]
async fn tokens(State(access): State<Arc<Access>>) -> Json<AccessTokens> {
    Json(AccessTokens {
        items: access.tokens.list(),
    })
}

/// Creates a token. Only this response contains its secret.
#[utoipa::path(post, path = "/v1/access/tokens", params(Attribution), request_body = NewToken, responses((status = 201, body = AccessToken)))]
async fn create(
    State(access): State<Arc<Access>>,
    Params(Attribution { by, why }): Params<Attribution>,
    caller: Caller,
    JsonBody(new): JsonBody<NewToken>,
) -> Result<(StatusCode, Json<AccessToken>), Problem> {
    caller.require_verified_admin("creating tokens")?;
    // Checked again because another token may have been created while the body was arriving.
    let is_first_admin =
        || new.role == Role::Admin && new.tenant.is_none() && access.tokens.is_unused();
    if caller.role.is_none() && !is_first_admin() {
        return Err(
            access.unauthorized("the first token must be cluster-wide and have the admin role")
        );
    }
    let created = access.tokens.create(new, &caller.actor(by, why)?).await?;
    Ok((StatusCode::CREATED, Json(created)))
}

/// Revokes a token and ends its streams.
#[utoipa::path(delete, path = "/v1/access/tokens/{name}", params(("name" = String, Path), Attribution), responses((status = 200, body = AccessToken)))]
async fn revoke(
    State(access): State<Arc<Access>>,
    Named(name): Named<String>,
    Params(Attribution { by, why }): Params<Attribution>,
    caller: Caller,
) -> Reply<AccessToken> {
    caller.require_verified_admin("revoking tokens")?;
    let revoked = access.tokens.revoke(&name, &caller.actor(by, why)?).await?;
    // A revocation that only this node has would leave the token valid on the others, and end with this host.
    let copied = access.replicas.until_copied(Instant::now() + WAIT_DEFAULT);
    copied.await.map_err(|problem| {
        problem
            .with_next("the other nodes may still accept the token; revoke it on one of them too")
    })?;
    Ok(Json(revoked))
}

/// Lists the tenants with their usage and limits.
#[utoipa::path(get, path = "/v1/tenants", responses((status = 200, body = TenantList)))]
async fn tenants(State(access): State<Arc<Access>>) -> Reply<TenantList> {
    let mut names = access.tenants.names()?;
    names.extend(
        access
            .tokens
            .list()
            .into_iter()
            .filter_map(|token| token.tenant),
    );
    let mut items = Vec::new();
    for name in names {
        items.push(access.tenants.status(name).await?);
    }
    Ok(Json(TenantList { items }))
}

/// Shows a tenant's usage and limits.
#[utoipa::path(get, path = "/v1/tenants/{name}", params(("name" = String, Path)), responses((status = 200, body = TenantStatus)))]
async fn tenant(
    State(access): State<Arc<Access>>,
    Named(name): Named<Tenant>,
) -> Reply<TenantStatus> {
    Ok(Json(access.tenants.status(name).await?))
}

/// Replaces a tenant's limits.
#[utoipa::path(put, path = "/v1/tenants/{name}", params(("name" = String, Path), Attribution), request_body = TenantLimits, responses((status = 200, body = TenantStatus)))]
async fn set_limits(
    State(access): State<Arc<Access>>,
    Named(name): Named<Tenant>,
    Params(Attribution { by, why }): Params<Attribution>,
    caller: Caller,
    JsonBody(fields): JsonBody<serde_json::Map<String, serde_json::Value>>,
) -> Reply<TenantStatus> {
    // The type accepts unknown fields, because it is also stored. Here a misspelt one would remove a limit.
    let known = serde_json::json!(TenantLimits::default());
    if let Some(field) = fields.keys().find(|field| known.get(field).is_none()) {
        return Err(Problem::bad_request(format!(
            "unknown limit {field:?}; expected {known}"
        )));
    }
    let limits = serde_json::from_value(fields.into())
        .map_err(|error| Problem::bad_request(format!("invalid limit: {error}")))?;
    access
        .tenants
        .set(&name, limits, &caller.actor(by, why)?)
        .await?;
    Ok(Json(access.tenants.status(name).await?))
}

impl From<TokenError> for Problem {
    fn from(error: TokenError) -> Self {
        let status = match error {
            TokenError::Name | TokenError::Lifetime => StatusCode::BAD_REQUEST,
            TokenError::Exists | TokenError::Full => StatusCode::CONFLICT,
            TokenError::Unknown => StatusCode::NOT_FOUND,
            TokenError::Random(_) => return Self::internal(&error),
            TokenError::Record(error) => return error.into(),
        };
        Self::new(status, error.to_string())
    }
}

impl From<QuotaError> for Problem {
    fn from(error: QuotaError) -> Self {
        match error {
            QuotaError::Exceeded(..) => Self::new(StatusCode::FORBIDDEN, error.to_string())
                .with_code("quota-exceeded")
                .with_next("delete documents, or raise the quota with `basic-agent tenant set`"),
            QuotaError::Read(_) | QuotaError::Scan(_) => Self::internal(&error),
        }
    }
}
