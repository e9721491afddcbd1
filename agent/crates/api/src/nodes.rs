//! The data of the dashboard's node and backup pages.

use axum::Json;
use axum::extract::State;
use basic_agent_backup::schedule::ClusterBackups;
use basic_agent_observe::nodes::Nodes;
use basic_agent_types::autopilot::ClusterBackupList;
use basic_agent_types::nodes::NodeList;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The route of the nodes' resources.
pub fn routes(nodes: Nodes) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(list_nodes))
        .with_state(nodes)
}

/// The route of all nodes' backups.
pub fn backup_routes(backups: ClusterBackups) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(list_cluster_backups))
        .with_state(backups)
}

/// Lists each agent's version and its host's CPU and disk usage.
#[utoipa::path(get, path = "/v1/nodes", responses((status = 200, body = NodeList)))]
async fn list_nodes(State(nodes): State<Nodes>) -> Json<NodeList> {
    Json(nodes.list().await)
}

/// Lists the scheduled backups of every node.
#[utoipa::path(get, path = "/v1/backups/nodes", responses((status = 200, body = ClusterBackupList)))]
async fn list_cluster_backups(State(backups): State<ClusterBackups>) -> Json<ClusterBackupList> {
    Json(backups.list().await)
}
