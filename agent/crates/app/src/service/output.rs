//! Holds a process's output until a standby has the SQLite commits that precede it.
//!
//! SQLite's COMMIT cannot wait for a standby: it takes no lock after the commit has become visible. So the agent holds
//! what may report a commit, as it holds a response.

use std::io;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Instant;

use basic_database::Primary;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// With this many lines waiting, the agent stops reading, and the process blocks once its pipe is full.
const LINES_MAX: usize = 1024;

pub(super) type OnLine = Box<dyn FnMut(&[u8]) + Send>;

/// What becomes of the lines that follow commits which no standby has confirmed.
#[derive(Clone, Copy)]
pub(super) enum Unconfirmed {
    /// A notice takes their place, because a job's output is its result.
    Withhold,
    /// They get a prefix, because a server's output explains its failures.
    Mark,
}

struct Holder {
    pages: Primary,
    runtime: Handle,
    launched: Instant,
    unconfirmed: Unconfirmed,
    publish: OnLine,
}

/// Returns what takes the lines in place of `publish`, and a channel that closes once the last has been passed on.
pub(super) fn hold(
    pages: Primary,
    unconfirmed: Unconfirmed,
    publish: OnLine,
) -> io::Result<(OnLine, oneshot::Receiver<()>)> {
    let (sender, lines) = sync_channel(LINES_MAX);
    let (running, ended) = oneshot::channel();
    let holder = Holder {
        pages,
        runtime: Handle::current(),
        launched: Instant::now(),
        unconfirmed,
        publish,
    };
    // Publishing may block on the agent's standard output.
    thread::Builder::new()
        .name("held output".into())
        .spawn(move || {
            holder.run(&lines);
            drop(running);
        })?;
    let on_line = move |line: &[u8]| drop(sender.send(line.to_vec()));
    Ok((Box::new(on_line), ended))
}

impl Holder {
    /// The lines that arrive during one wait share the next.
    fn run(mut self, lines: &Receiver<Vec<u8>>) {
        while let Ok(first) = lines.recv() {
            let batch = Vec::from_iter([first].into_iter().chain(lines.try_iter().take(LINES_MAX)));
            match (self.are_commits_confirmed(), self.unconfirmed) {
                (true, _) => batch.iter().for_each(|line| (self.publish)(line)),
                (false, Unconfirmed::Mark) => {
                    for line in &batch {
                        (self.publish)(&[b"[unconfirmed] ", &line[..]].concat());
                    }
                }
                (false, Unconfirmed::Withhold) => (self.publish)(
                    b"basic-agent: output is withheld, because no standby has confirmed the commits before it",
                ),
            }
        }
    }

    fn are_commits_confirmed(&self) -> bool {
        if self.pages.is_durable(self.launched) {
            return true;
        }
        let (pages, launched) = (self.pages.clone(), self.launched);
        let (sender, verdict) = oneshot::channel();
        // Unlike a blocking call, a task ends quietly with the runtime.
        (self.runtime).spawn(async move { sender.send(pages.hold_here(launched).await.is_ok()) });
        verdict.blocking_recv() == Ok(true)
    }
}
