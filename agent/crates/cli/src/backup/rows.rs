//! Sends the database rows of a backup to the agent, for `restore --as-new`.

use basic_agent_api_types::Attribution;
use basic_sql::Outcome;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::ArchiveError;

use super::source::Source;
use crate::CliError;
use crate::client::{Client, Target};
use crate::database::TIMEOUT;
use basic_agent_api_types::BACKUP_TYPE;

pub(super) async fn restore(
    mut source: Source,
    delete_newer: bool,
    words: &Attribution,
    client: &Client,
) -> Result<Outcome, CliError> {
    let target = Target::new("/v1/database/restore")
        .parameter("delete_newer", &delete_newer.to_string())
        .optional("by", words.by.as_deref())
        .optional("why", words.why.as_deref());
    let (chunks, body) = mpsc::channel(2);
    let send = async move {
        while let Some(piece) = source.next_piece()? {
            // If the connection ends, the response says why.
            if let Some(chunk) = piece.frame.attachment().map_err(ArchiveError::Stream)?
                && chunks.send(chunk.into()).await.is_err()
            {
                break;
            }
        }
        Ok::<_, CliError>(())
    };
    let upload = async {
        let response = timeout(TIMEOUT, client.upload(target, BACKUP_TYPE, body)).await;
        Ok(response.map_err(|_| client.gave_up(TIMEOUT))??.json()?)
    };
    Ok(tokio::try_join!(send, upload)?.1)
}
