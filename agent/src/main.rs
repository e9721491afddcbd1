//! The `basic-agent` binary. Exit codes: 0 success, 1 failure, 2 usage or configuration error, 3 agent unreachable.

#![forbid(unsafe_code)]

use std::io::{self, Write as _};
use std::process::ExitCode;

use basic_agent::agent;
use basic_agent::cli::Cli;
use clap::Parser as _;
use tikv_jemalloc_ctl::{Access as _, AsName as _};
use tikv_jemallocator::Jemalloc;

/// A write is made of some dozens of short-lived pieces of memory, most of them freed by another thread than took them;
/// jemalloc is cheaper than glibc's allocator for that, and takes hardly more memory.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// How long freed pages stay resident. With jemalloc's default of 10 s, a burst of writes holds 40 MiB more.
const DECAY_MILLISECONDS: isize = 1000;

fn main() -> ExitCode {
    // The default for new arenas, and the one arena that exists. A failure leaves jemalloc's default.
    for setting in ["arenas.dirty_decay_ms\0", "arena.0.dirty_decay_ms\0"] {
        let _ = setting.name().write(DECAY_MILLISECONDS);
    }
    // Ends here with 2 and a hint if the command line makes no sense, and with 0 if only help was asked for.
    let cli = Cli::parse();
    match cli.execute(agent::run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if let Some(report) = error.report() {
                // Where standard error is gone too, the exit code has to do.
                let _ = writeln!(io::stderr(), "{report}");
            }
            error.exit_code()
        }
    }
}
