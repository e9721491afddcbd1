//! Reads a unit's output in systemd's journal.

use std::io;
use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::io::AsyncReadExt as _;

use crate::lines::Lines;
use crate::program::Program;

/// Passes each line of the unit from `since` on to `on_line`, also systemd's own about it. Returns only if
/// `journalctl` ends.
pub async fn follow(
    unit: &str,
    since: SystemTime,
    mut on_line: impl FnMut(&[u8]),
) -> io::Result<()> {
    let since = since.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut journalctl = Program::new("journalctl");
    journalctl
        .args(["--follow", "--no-tail", "--all", "--quiet", "--output=cat"])
        .arg(format!(
            "--since=@{}.{:06}",
            since.as_secs(),
            since.subsec_micros()
        ))
        .arg(format!("--unit={unit}"))
        // Otherwise it shows only this boot, whose id in a container's sandbox is that of the host.
        .arg("--merge")
        .without_settings();
    let mut running = journalctl.spawn(Stdio::null(), Stdio::piped())?;
    if let Some(mut output) = running.child.stdout.take() {
        let mut lines = Lines::default();
        let mut buffer = vec![0; 8192];
        while let length @ 1.. = output.read(&mut buffer).await? {
            lines.push(&buffer[..length], &mut on_line);
        }
    }
    running.finish().await?;
    Ok(())
}

/// The last lines of the unit from `since` on, also systemd's own about it. It blocks.
pub fn last_lines(unit: &str, since: SystemTime, count: usize) -> io::Result<Vec<String>> {
    let since = since.duration_since(UNIX_EPOCH).unwrap_or_default();
    // journald may not have written the last lines yet.
    Program::new("journalctl").arg("--sync").run()?;
    let output = Program::new("journalctl")
        .args(["--all", "--quiet", "--output=cat", "--merge"])
        .arg(format!("--since=@{}", since.as_secs()))
        .arg(format!("--unit={unit}"))
        .run()?;
    let lines = crate::program::last_lines(&output, count);
    Ok(lines.into_iter().map(str::to_owned).collect())
}
