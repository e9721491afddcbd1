//! The certificates for clients, and the maintenance mode.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_api_types::Attribution;
use basic_agent_api_types::https::{CertificateList, MaintenanceSet, SetMaintenance};
use basic_agent_control::operations::AuditLog;
use basic_agent_https::{Certificates, MaintenanceMode, StoreError};
use serde_json::json;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::{JsonBody, Named};
use crate::problem::{Problem, Reply};

/// The routes.
pub fn routes(
    certificates: Arc<Certificates>,
    mode: Arc<MaintenanceMode>,
    audit: AuditLog,
) -> OpenApiRouter {
    let maintenance = OpenApiRouter::new()
        .routes(routes!(set_maintenance))
        .with_state((mode, audit.clone()));
    OpenApiRouter::new()
        .routes(routes!(list_certificates))
        .with_state(certificates.clone())
        .routes(routes!(renew_certificate))
        .with_state((certificates, audit))
        .merge(maintenance)
}

/// Lists the certificates that this node presents to clients.
#[utoipa::path(get, path = "/v1/certificates", responses((status = 200, body = CertificateList)))]
async fn list_certificates(State(certificates): State<Arc<Certificates>>) -> Json<CertificateList> {
    Json(certificates.list())
}

/// Makes the cluster order a domain's certificate now, whatever its expiry and backoff.
#[utoipa::path(post, path = "/v1/certificates/{name}/renew", params(("name" = String, Path)), request_body = Attribution,
    responses((status = 202, body = CertificateList)))]
async fn renew_certificate(
    State((certificates, audit)): State<(Arc<Certificates>, AuditLog)>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Result<(StatusCode, Json<CertificateList>), Problem> {
    caller.require_verified_admin("renewing a certificate")?;
    let domain = name.to_ascii_lowercase();
    let Some(acme) = certificates.acme().filter(|acme| acme.has(&domain)) else {
        let detail = format!("{name:?} is not in this node's [proxy] domains");
        return Err(Problem::new(StatusCode::NOT_FOUND, detail));
    };
    let (actor, details) = (caller.actor(by, why)?, json!({ "domain": domain }));
    audit.note("certificate-renew", &actor, details).await?;
    acme.renew(&domain).await.map_err(|error| match error {
        StoreError::Record(error) => error.into(),
        error => Problem::internal(&error),
    })?;
    Ok((StatusCode::ACCEPTED, Json(certificates.list())))
}

/// Turns the maintenance mode of all proxies on or off.
#[utoipa::path(put, path = "/v1/proxy/maintenance", request_body = SetMaintenance,
    responses((status = 200, body = MaintenanceSet)))]
async fn set_maintenance(
    State((mode, audit)): State<(Arc<MaintenanceMode>, AuditLog)>,
    caller: Caller,
    JsonBody(request): JsonBody<SetMaintenance>,
) -> Reply<MaintenanceSet> {
    caller.require_verified_admin("changing the maintenance mode")?;
    let actor = caller.actor(request.by, request.why)?;
    let details = json!({ "enabled": request.enabled });
    audit.note("maintenance", &actor, details).await?;
    Ok(Json(mode.set(request.enabled).await?))
}
