//! `scripts/cluster`: runs a local cluster of agents and sample servers.
//!
//! It starts, stops and disrupts the cluster. State is stored in the cluster's directory (see
//! `state`), so the cluster outlives each invocation. [`basic_tests::harness::layout`] defines the
//! ports and files. Only processes that this command started are signalled, even if pids are
//! reused. A linked standby is a second cluster in a subdirectory.
//!
//! Exit codes: 0 success, 1 failure, 2 usage error, 3 not running.

#![forbid(unsafe_code)]

mod arguments;
mod disturb;
mod down;
mod failure;
mod output;
mod probe;
mod services;
mod start;
mod state;
mod status;
mod up;

use std::process::ExitCode;

use clap::Parser;

use crate::arguments::{Arguments, Task};
use crate::failure::Failure;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(arguments).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{}: {failure:#}", output::error("error"));
            failure.exit_code()
        }
    }
}

async fn run(arguments: Arguments) -> Result<(), Failure> {
    let directory = arguments.directory()?;
    match arguments.task {
        Task::Up(_) if arguments.standby => Err(Failure::Usage(
            "`up --clusters 2` starts the standby; omit --standby".to_owned(),
        )),
        Task::Up(options) => up::up(directory, &options).await,
        Task::Down { kill } => down::down(&directory, kill).await,
        Task::Restart { node } => start::restart(&directory, node).await,
        Task::Status { json } => status::status(&directory, json).await,
        Task::Services { address } => services::serve(address).await,
        Task::Env => status::environment(&directory),
        Task::Logs { node, follow, app } => status::logs(&directory, node, follow, app),
        Task::Kill(target) => disturb::kill(&directory, &target).await,
        Task::Stop(target) => disturb::stop(&directory, &target).await,
        Task::Cont(target) => disturb::cont(&directory, &target).await,
        Task::Leave { node } => disturb::leave(&directory, node).await,
    }
}
