//! The file in the server's directory that holds a node's [`Stored`] state.

use basic_database::data::directory::Directory;

use super::position::Stored;
use crate::Result;

const STORED_FILE: &str = "basic-agent.json";

pub(super) fn store(directory: &Directory, stored: &Stored) -> Result<()> {
    directory.write(STORED_FILE, &serde_json::to_vec(stored)?)
}

pub(super) fn read_stored(directory: &Directory) -> Result<Option<Stored>> {
    let json = directory.read(STORED_FILE)?;
    // Data without a record is saved before it is replaced, so a corrupt file loses nothing.
    Ok(json.map(|json| serde_json::from_slice(&json).unwrap_or_default()))
}
