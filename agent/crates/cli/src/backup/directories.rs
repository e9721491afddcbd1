//! Sends the files of a backup to the agent.

use basic_agent_api_types::{Attribution, BACKUP_TYPE};
use basic_agent_config::Printable;
use basic_directories::FilesRestored;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::ArchiveError;
use super::source::Source;
use crate::CliError;
use crate::client::{Client, Target};
use crate::database::TIMEOUT;
use crate::output::Output;

/// Restores the files, and prints the result as remarks. Returns whether none failed.
pub(super) async fn restore(
    mut source: Source,
    overwrite: bool,
    words: &Attribution,
    client: &Client,
    output: &mut Output,
) -> Result<bool, CliError> {
    let target = Target::new("/v1/directories/restore")
        .parameter("overwrite", &overwrite.to_string())
        .optional("by", words.by.as_deref())
        .optional("why", words.why.as_deref());
    let (chunks, body) = mpsc::channel(2);
    let send = async move {
        while let Some(piece) = source.next_piece()? {
            // If the connection ends, the response says why.
            if let Some(chunk) = piece.frame.files().map_err(ArchiveError::Stream)?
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
    let result: FilesRestored = tokio::try_join!(send, upload)?.1;
    output.remark(format!(
        "directories: {} files restored, {} unchanged, {} changed or deleted since and left so, {} failed",
        result.restored, result.unchanged, result.superseded, result.failed
    ));
    for failure in &result.failures {
        output.remark(Printable::plain(failure));
    }
    Ok(result.failed == 0)
}
