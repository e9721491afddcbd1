//! The certificates for clients, and the maintenance mode.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_site::https::{Acme, Certificates, DomainError, MaintenanceMode, StoreError};
use basic_agent_types::Attribution;
use basic_agent_types::https::{
    AddDomain, CertificateList, DomainChanged, MaintenanceSet, SetMaintenance,
};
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
        .routes(routes!(add_domain, remove_domain))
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
        let detail = format!("{name:?} is not among this node's domains");
        return Err(Problem::new(StatusCode::NOT_FOUND, detail));
    };
    let (actor, details) = (caller.actor(by, why)?, json!({ "domain": domain }));
    audit.note("certificate-renew", &actor, details).await?;
    acme.renew(&domain).await.map_err(store_problem)?;
    Ok((StatusCode::ACCEPTED, Json(certificates.list())))
}

/// Makes every node serve a domain over HTTPS, after checking that each can. This accepts the authority's terms.
#[utoipa::path(put, path = "/v1/certificates/{name}", params(("name" = String, Path)), request_body = AddDomain,
    responses((status = 200, body = DomainChanged)))]
async fn add_domain(
    State((certificates, audit)): State<(Arc<Certificates>, AuditLog)>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(request): JsonBody<AddDomain>,
) -> Reply<DomainChanged> {
    caller.require_verified_admin("adding a domain")?;
    let actor = caller.actor(request.by, request.why)?;
    let acme = acme(&certificates)?;
    let mut changed = DomainChanged {
        domain: acme
            .check_addition(&name, request.force)
            .await
            .map_err(domain_problem)?,
        ..DomainChanged::default()
    };
    let details = json!({ "domain": changed.domain });
    audit.note("certificate-add", &actor, details).await?;
    changed.warnings = acme.add(&changed.domain).await.map_err(domain_problem)?;
    Ok(Json(changed))
}

/// Stops serving and renewing a domain that was added.
#[utoipa::path(delete, path = "/v1/certificates/{name}", params(("name" = String, Path)), request_body = Attribution,
    responses((status = 200, body = DomainChanged)))]
async fn remove_domain(
    State((certificates, audit)): State<(Arc<Certificates>, AuditLog)>,
    Named(name): Named<String>,
    caller: Caller,
    JsonBody(Attribution { by, why }): JsonBody<Attribution>,
) -> Reply<DomainChanged> {
    caller.require_verified_admin("removing a domain")?;
    let actor = caller.actor(by, why)?;
    let acme = acme(&certificates)?;
    let mut changed = DomainChanged {
        domain: acme.check_removal(&name).map_err(domain_problem)?,
        ..DomainChanged::default()
    };
    let details = json!({ "domain": changed.domain });
    audit.note("certificate-remove", &actor, details).await?;
    changed.warnings = acme.remove(&changed.domain).await.map_err(domain_problem)?;
    Ok(Json(changed))
}

fn acme(certificates: &Certificates) -> Result<&Arc<Acme>, Problem> {
    let missing = || Problem::new(StatusCode::NOT_FOUND, "this node cannot have domains");
    certificates.acme().ok_or_else(missing)
}

fn domain_problem(error: DomainError) -> Problem {
    let detail = error.to_string();
    match error {
        DomainError::Store(error) => store_problem(error),
        DomainError::NotReady(_) => Problem::conflict("nodes-not-ready", detail)
            .with_next("correct that and try again. --force adds it anyway"),
        DomainError::Authority(_) => Problem::conflict("authority-unclear", detail),
        DomainError::TooMany => Problem::conflict("too-many-domains", detail),
        DomainError::NotAdded(_) => Problem::new(StatusCode::NOT_FOUND, detail).with_next(
            "if it is in [proxy] domains, remove it from each node's file and restart the agent",
        ),
        _ => Problem::bad_request(detail),
    }
}

fn store_problem(error: StoreError) -> Problem {
    match error {
        StoreError::Record(error) => error.into(),
        error => Problem::internal(&error),
    }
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
