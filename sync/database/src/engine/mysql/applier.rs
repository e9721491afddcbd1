//! Has MySQL's own replication applier read binary log files, as the relay log of a channel without a source.
//!
//! That needs no `mysqlbinlog`, which the official container images lack.

use std::path::PathBuf;

use basic_database_types::{Code, Error};
use basic_os::paths;
use tokio::time::sleep;

use super::session::{Connection, POLL_INTERVAL};
use super::standby::FILTERS;
use crate::Result;
use crate::data::directory::Directory;

const CHANNEL: &str = "FOR CHANNEL 'replay'";
/// The server derives it from the option `--relay-log` and the channel's name.
const STEM: &str = "basic-agent-relay-replay";

/// Moves the files into the server's directory `data`, and returns once it has applied and deleted them. It skips the
/// transactions that it has already.
pub(super) async fn apply(session: &Connection, data: &Directory, files: &[PathBuf]) -> Result<()> {
    let name = |number: usize| format!("{STEM}.{number:06}");
    let mut index = String::new();
    for (number, file) in (1..).zip(files) {
        paths::rename(file, data.join(&name(number)))?;
        index += &format!("./{}\n", name(number));
    }
    data.write(&format!("{STEM}.index"), index.as_bytes())?;
    let first = name(1);
    let last = name(files.len());
    let end = paths::metadata(data.join(&last))?.len();
    // A new channel gets the filters of the server's settings.
    let no_filters = FILTERS.map(|filter| format!("{filter} = ()")).join(", ");
    let statements = [
        format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_AUTO_POSITION = 0, RELAY_LOG_FILE = '{first}', RELAY_LOG_POS = 4"
        ),
        format!("CHANGE REPLICATION FILTER {no_filters}"),
        format!("START REPLICA SQL_THREAD UNTIL RELAY_LOG_FILE = '{last}', RELAY_LOG_POS = {end}"),
    ];
    for statement in statements {
        session.run(&format!("{statement} {CHANNEL}")).await?;
    }
    let status = loop {
        let status = session.channel_status(CHANNEL).await?;
        if !status.is_applying() {
            break status;
        }
        sleep(POLL_INTERVAL).await;
    };
    // The error's message may quote a row.
    let error = status.field(&["Last_SQL_Errno"]);
    if error != "0" {
        let message = format!("applying the log failed with MySQL's error {error}");
        return Err(Error::new(Code::Server, message));
    }
    session.run(&format!("RESET REPLICA ALL {CHANNEL}")).await
}
