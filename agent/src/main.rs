//! The `basic-agent` binary. Exit codes: 0 success, 1 failure, 2 usage or configuration error, 3 agent unreachable.

#![forbid(unsafe_code)]

use std::io::{self, Write as _};
use std::process::ExitCode;

use basic_agent::agent;
use basic_agent_cli::Cli;
use clap::Parser as _;
use tikv_jemallocator::Jemalloc;

/// A write makes dozens of short-lived allocations, most of which are freed on another thread.
/// jemalloc handles that faster than glibc's allocator, and uses hardly more memory.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    if let Some(commit) = option_env!("BUILD_COMMIT") {
        basic_os::version::set_commit(commit);
    }
    if let Err(error) = basic_os::capabilities::drop_setuid_unless_root() {
        let _ = writeln!(io::stderr(), "error: cannot give up CAP_SETUID: {error}");
        return ExitCode::FAILURE;
    }
    // Exits with code 2 and a hint on a usage error, and with 0 after printing help.
    let cli = Cli::parse();
    match cli.execute(agent::run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if let Some(report) = error.report() {
                // If standard error is closed too, only the exit code remains.
                let _ = writeln!(io::stderr(), "{report}");
            }
            error.exit_code()
        }
    }
}
