//! Keeps a command in the terminal's foreground after Ctrl-C, until its guardian has undone the pending steps.
//!
//! If the command simply died, the operator would get a prompt while the site is still down. `sudo` would also close the
//! terminal that it has made for the command, and the guardian's report would be lost.
//!
//! So the command replaces itself with `await-undo`. For the guardian that is the same as the command's death: all its
//! threads end, and its pipe and its lock are closed. But the process stays, and is still the guardian's parent.

use std::io::{self, IsTerminal as _};
use std::os::unix::process::CommandExt as _;
use std::process::{self, Child};
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use rustix::io::retry_on_intr;
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::block_on;
use crate::node::own_program;

/// The exit code that a shell reports for a command that SIGINT has ended.
const INTERRUPTED: i32 = 130;

/// The process id of the newest guardian. A signal handler cannot be removed, so one serves the whole process.
static GUARDIAN: AtomicU32 = AtomicU32::new(0);

/// Makes Ctrl-C wait for this guardian. Without a terminal, nobody reads the report, and SIGINT keeps its effect.
pub(super) fn wait_for(guardian: &Child) {
    static LISTENER: Once = Once::new();
    GUARDIAN.store(guardian.id(), Ordering::SeqCst);
    if io::stderr().is_terminal() {
        // If the listener cannot start, Ctrl-C kills the command, and the guardian undoes the steps all the same.
        LISTENER.call_once(|| drop(thread::Builder::new().spawn(listen)));
    }
}

fn listen() {
    if !matches!(block_on(tokio::signal::ctrl_c()), Ok(Ok(()))) {
        return;
    }
    let guardian = GUARDIAN.load(Ordering::SeqCst).to_string();
    if let Ok(mut program) = own_program() {
        let _ = program.args(["await-undo", &guardian]).command().exec();
    }
    process::exit(INTERRUPTED);
}

/// `await-undo`: waits for the guardian, which is a child of this process unless it has ended already.
pub fn await_undo(guardian: i32) -> ! {
    if let Some(guardian) = Pid::from_raw(guardian.max(0)) {
        let _ = retry_on_intr(|| waitpid(Some(guardian), WaitOptions::empty()));
    }
    process::exit(INTERRUPTED)
}
