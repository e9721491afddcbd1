//! `configure --add-database`: adds a further server to the running cluster, and waits for the nodes' copies.

use std::time::Duration;

use basic_agent_config::Environment;
use basic_agent_setup::apply::server_start::status_in;
use basic_agent_setup::configure::redis;
use basic_agent_setup::configure::server::{self, Addition};
use basic_agent_types::safety::Safety;

use super::Configure;
use super::rollout::Rollout;
use crate::CliError;
use crate::installed::{Installed, failure, wait};
use crate::output::{Output, shown};

/// The copy of a large server goes on after the command has ended.
const COPIES_MAX: Duration = Duration::from_secs(120);

impl Configure {
    pub(super) fn add_server(
        &self,
        given: &str,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let agent = Installed::open(&self.credentials, environment)?;
        let (own_id, _) = agent.others()?;
        let status = agent.writer()?;
        if !status.is_writer {
            return Err(failure(format!(
                "run this on the writer, whose data becomes the cluster's. If this host has the right data, run `basic-agent handover {}` first. Nothing was changed",
                shown(&own_id)
            )));
        }
        let (name, change) = match server::change(given, &own_id)? {
            Addition::Planned(name, change) => (name, *change),
            Addition::Present(name) if name == redis::NAME => {
                output.remark("the cluster has that Redis already");
                return await_copies(&agent, &name, output);
            }
            Addition::Present(name) => {
                output.remark(format_args!(
                    "the cluster has that server already, as [databases.{name}]"
                ));
                return await_copies(&agent, &name, output);
            }
        };
        for edit in &change.edits {
            output.remark(shown(&edit.describe()));
        }
        let mut rollout = Rollout::plan(&agent, Some(change.for_origin()), Some(change), output)?;
        rollout.prepare_takeover()?;
        self.confirm(&rollout, output)?;
        rollout.run(output)?;
        await_copies(&agent, &name, output)
    }
}

fn await_copies(agent: &Installed, name: &str, output: &mut Output) -> Result<(), CliError> {
    let is_copied = || {
        let safety = agent.get::<Safety>("/v1/safety").ok();
        let database = safety.as_ref().and_then(|all| status_in(all, name));
        database.is_some_and(|database| database.report.nodes.iter().all(|node| node.caught_up))
    };
    if !is_copied() {
        output.remark("waiting for the other nodes' copies");
    }
    if wait(COPIES_MAX, is_copied) {
        output.remark(format_args!("every node has the database {name}"));
        return Ok(());
    }
    let command = match name {
        redis::NAME => "status".to_owned(),
        name => format!("database --name {name} status"),
    };
    output.remark(format_args!(
        "not every node has its copy yet; `basic-agent {command}` shows the progress or the cause"
    ));
    Err(CliError::Attention)
}
