//! Whether the site works wherever the writer is: its addresses, and the tests of the standbys.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_release::proof::Proofs;
use basic_agent_site::ports::Forwarder;
use basic_agent_site::watch::SiteWatch;
use basic_agent_types::jobs::Handover;
use basic_agent_types::public::{AddressList, ProofList};
use serde_json::json;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::JsonBody;
use crate::problem::Reply;

/// The routes.
pub fn routes(
    site: Arc<SiteWatch>,
    forwarder: Arc<Forwarder>,
    proofs: Arc<Proofs>,
    audit: AuditLog,
) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(list_addresses))
        .with_state((site, forwarder))
        .routes(routes!(list_proofs, test_standbys))
        .with_state((proofs, audit))
}

/// Lists the ports at which clients reach the app on this host, and whether each works on every node.
#[utoipa::path(get, path = "/v1/addresses", responses((status = 200, body = AddressList)))]
async fn list_addresses(
    State((site, forwarder)): State<(Arc<SiteWatch>, Arc<Forwarder>)>,
) -> Json<AddressList> {
    let (connections, list) = tokio::join!(
        forwarder.cluster_connections(),
        forwarder.survey(site.addresses())
    );
    Json(AddressList {
        connections,
        ..list
    })
}

/// Returns the result of each node's last test as the writer.
#[utoipa::path(get, path = "/v1/writer/proofs", responses((status = 200, body = ProofList)))]
async fn list_proofs(State((proofs, _audit)): State<(Arc<Proofs>, AuditLog)>) -> Reply<ProofList> {
    Ok(Json(proofs.list()?))
}

/// Makes each standby, or the one named, the writer in turn, checks the site there, and gives the role back.
#[utoipa::path(post, path = "/v1/writer/proofs", request_body = Handover, responses((status = 200, body = ProofList)))]
async fn test_standbys(
    State((proofs, audit)): State<(Arc<Proofs>, AuditLog)>,
    caller: Caller,
    JsonBody(request): JsonBody<Handover>,
) -> Reply<ProofList> {
    caller.require_verified_admin("a change of the writer")?;
    let actor = caller.actor(request.by, request.why)?;
    audit
        .note("handover-test", &actor, json!({ "node": request.node }))
        .await?;
    Ok(Json(proofs.test(request.node, request.lose_slots).await?))
}
