//! Comments out the crontab lines that have become jobs.

use crate::error::{Error, Result};
use crate::inspect::crontab::Line;
use crate::inspect::files::small_text;
use crate::undo::{self, Undo};

const PREFIX: &str = "#basic-agent job: ";

/// `sed` keeps the file's owner and mode, and replaces it in one step, which cron notices.
pub(super) fn disable(line: &Line, undo: &mut Undo) -> Result<()> {
    let number = line.number;
    if small_text(&line.file).lines().nth(number - 1) != Some(line.text.as_str()) {
        let place = line.place();
        return Err(Error::Failed(format!(
            "the crontab line {place} has changed meanwhile; try again"
        )));
    }
    let file = line.file.to_string_lossy();
    undo.push(undo::line(&sed(&format!("{number}s/^{PREFIX}//"), &file)))?;
    undo.run(&sed(&format!("{number}s/^/{PREFIX}/"), &file))
}

fn sed<'a>(script: &'a str, file: &'a str) -> [&'a str; 6] {
    ["sed", "--in-place", "--follow-symlinks", "--", script, file]
}
