//! The planned change of the writer, and the restart of a database server, which makes two such changes.

mod server_restart;

use axum::Json;
use axum::extract::State;
use basic_agent_cluster::backups::Flusher;
use basic_agent_cluster::operations::AuditLog;
use basic_agent_cluster::writer::Writer;
use basic_agent_mirror::Hosts;
use basic_agent_types::jobs::{HandedOver, Handover, refuse_slot_loss};
use basic_database_types::{Code, Error};
use serde_json::json;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::caller::Caller;
use crate::extract::JsonBody;
use crate::problem::Reply;

const IF_BEHIND: &str =
    "correct that, and repeat the command. A stop of the writer's agent moves the role regardless";

#[derive(Clone)]
struct Parts {
    writer: Writer,
    flusher: Flusher,
    hosts: Option<Hosts>,
    audit: AuditLog,
}

/// The routes.
pub fn routes(
    writer: Writer,
    flusher: Flusher,
    hosts: Option<Hosts>,
    audit: AuditLog,
) -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(hand_over))
        .merge(server_restart::routes())
        .with_state(Parts {
            writer,
            flusher,
            hosts,
            audit,
        })
}

/// Moves the writer by a vote, or fails. It never overrides the voters, and so loses no acknowledged write.
#[utoipa::path(post, path = "/v1/writer/handover", request_body = Handover, responses((status = 200, body = HandedOver)))]
async fn hand_over(
    State(parts): State<Parts>,
    caller: Caller,
    JsonBody(request): JsonBody<Handover>,
) -> Reply<HandedOver> {
    caller.require_verified_admin("a change of the writer")?;
    let actor = caller.actor(request.by, request.why)?;
    let node = parts.writer.successor(request.node.as_deref())?;
    let previous = parts.writer.status().status.report.writer;
    let mut details = json!({ "node": node });
    if request.lose_slots {
        details["lose_slots"] = true.into();
    } else if previous.as_ref() != Some(&node) {
        refuse_slot_loss(&parts.writer.logical_slots())?;
    }
    parts
        .audit
        .note_about(&node, "handover", &actor, details)
        .await?;
    Ok(Json(parts.move_writer(previous, node).await?))
}

impl Parts {
    /// Sends `node` and the backup what is outstanding, and then hands the role over.
    async fn move_writer(
        &self,
        previous: Option<String>,
        node: String,
    ) -> Result<HandedOver, Error> {
        let mut done = HandedOver {
            writer: node,
            previous,
            ..HandedOver::default()
        };
        if let Some(previous) = done
            .previous
            .as_ref()
            .filter(|previous| **previous != done.writer)
        {
            if let Some(hosts) = &self.hosts {
                let prepared = hosts.prepare(&done.writer).await;
                done.host_differences = prepared.map_err(|error| {
                    Error::new(Code::Redundancy, error.to_string()).next(IF_BEHIND)
                })?;
            }
            let flushed = self.flusher.flush_on(previous).await;
            done.backup_error = flushed.err().map(|error| error.to_string());
        }
        self.writer.hand_over(&done.writer).await?;
        Ok(done)
    }
}
