//! `join`: sets up a node from a join token and checks that the cluster is reachable.
//!
//! A node that is already set up, such as a removed one, keeps its configuration. The cluster's secret replaces the
//! one in the data directory, and the node counts as newly joined.

use std::io::{self, IsTerminal as _, Read as _};
use std::time::SystemTime;

use basic_agent_cluster::keys::{Admission, JoinToken};
use basic_agent_config::{Environment, FlagValue, write_secret};
use basic_agent_setup::SetupError;
use basic_agent_setup::join::{
    Attempt, Outcome, choices_of, contact, kept, place_of_secret, redeem, refuse_taken,
    with_cluster_choices, with_own_address, with_seeds,
};
use basic_agent_setup::node::{self, NewNode};
use basic_agent_setup::plan::Origin;
use basic_agent_setup::systemd::service::Service;
use basic_membership::{Identity, NodeId};
use clap::Args;
use serde_json::json;

use super::CliError;
use super::init::{Prepared, SetupArgs};
use super::output::Output;

/// Maximum number of bytes read from standard input.
const INPUT_MAX: u64 = 64 << 10;

/// Flags of `join`.
#[derive(Debug, Args)]
pub(super) struct Join {
    /// Read the token from standard input. Without this, it is taken from BASIC_AGENT_JOIN_TOKEN
    #[arg(value_name = "-")]
    token: Option<String>,
    #[command(flatten)]
    setup: SetupArgs,
}

impl Join {
    pub(super) fn new(token: String, setup: SetupArgs) -> Self {
        Self {
            token: Some(token),
            setup,
        }
    }

    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let token = self.token(environment, output)?;
        let file = self.setup.file()?;
        let admission = redeem(&token)?;
        let flags = self.setup.flags();
        let mut reproduced = None;
        if self.setup.reproduces {
            let (choices, contact) = choices_of(
                &self.with_address_and_id(flags.clone(), &admission),
                &admission,
            )?;
            reproduced = Some(basic_agent_setup::reproduce::from_cluster(
                &choices,
                contact,
                self.setup.yes,
                output,
            )?);
        }
        let mut transaction = self.setup.begin(&file)?;
        if let Some(transaction) = transaction.as_mut().filter(|_| self.setup.force) {
            let data_dir = basic_agent_setup::id::data_dir(&flags, self.setup.service);
            basic_agent_setup::replaced::set_aside(data_dir, transaction, output)?;
        }
        let is_kept = file.exists() && !self.setup.force;
        let Prepared {
            node,
            service,
            chores,
        } = if is_kept && self.setup.detect {
            return Err(SetupError::FileExists { path: file }.into());
        } else if is_kept {
            self.setup.check(kept(file, &flags, &admission)?, output)?
        } else if self.setup.detect {
            let flags = self.with_address_and_id(flags, &admission);
            let (choices, contact) = choices_of(&flags, &admission)?;
            let origin = (Origin::Cluster(choices.into()), Some(contact));
            self.setup
                .prepare(file, flags, transaction, origin, output)?
        } else {
            // A witness cannot take `--detect`, and is of use only on another host than the cluster's.
            let flags = if node::is_witness(&flags) {
                self.with_address_and_id(flags, &admission)
            } else {
                with_seeds(flags, &admission)
            };
            let flags = with_cluster_choices(flags, &admission, self.setup.service)?;
            self.setup
                .prepare(file, flags, None, (Origin::App, None), output)?
        };
        let config = &node.loaded.config;
        let configured = config.node.id.as_ref().map(|id| id.as_str().parse());
        let configured: Option<NodeId> = configured.transpose().map_err(SetupError::Name)?;
        if let Some(id) = configured.as_ref().filter(|_| !self.setup.force) {
            refuse_taken(id, config, &admission)?;
        }
        basic_agent_setup::join::adopt_generation(configured.as_ref(), config, &admission)?;
        // Check this before marking the node as rejoined, or a failed join would still undo its
        // removal.
        let place = place_of_secret(&node.loaded, &admission.secret)?;
        let identity = Identity::rejoin(&config.node.data_dir, configured, SystemTime::now())
            .map_err(SetupError::Identity)?;
        if let Some(path) = place {
            write_secret(path, &admission.secret)?;
        }
        // Write the file last, so that a failure leaves nothing that blocks another attempt.
        if !is_kept && chores.is_none() {
            node.write()?;
        }

        let attempts = contact(&identity.id, config, &admission)?;
        self.report(&node, identity.id.as_str(), &attempts, output)?;
        if let Some(chores) = chores {
            chores.finish(&node, output)?;
            reproduced
                .iter()
                .try_for_each(|host| host.note_idle_services(output))?;
            if self.setup.service {
                self.offer_test(identity.id.as_str(), environment, output)?;
            }
            if self.setup.reproduces {
                crate::setup::note_missing(&node.settings, output);
            }
        } else if let Some(service) = service {
            service.install(&node, output)?;
            Service::start(attempts.iter().any(Attempt::has_reached), None, output)?;
        }
        Ok(())
    }

    /// Adds the token's seeds, and this host's address and name unless the flags give them.
    fn with_address_and_id(&self, flags: Vec<FlagValue>, admission: &Admission) -> Vec<FlagValue> {
        let mut flags = with_seeds(with_own_address(flags, admission), admission);
        let id = basic_agent_setup::id::for_joining(&flags, self.setup.service, admission);
        flags.extend(id);
        flags
    }

    /// A standby has never run the app, so only a test shows that it can.
    fn offer_test(
        &self,
        id: &str,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let command = format!("sudo basic-agent handover --test {id}");
        let question = "Test now that the site works on this host? It becomes the writer for a moment, during which requests wait. Type yes to test:";
        if !self.setup.may_ask() || output.ask(question) != "yes" {
            output.remark(format_args!(
                "to prove that the site works on this host, run `{command}`"
            ));
            return Ok(());
        }
        let agent = crate::installed::Installed::open(&Default::default(), environment)?;
        let body = json!({ "node": id, "by": crate::user::user(), "why": "join" }).to_string();
        crate::block_on(crate::handover::test(
            agent.client(),
            body.into(),
            false,
            output,
        ))
    }

    fn token(
        &self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<JoinToken, SetupError> {
        match self.token.as_deref() {
            // A person would wait for a prompt, and the command for the end of its input.
            Some("-") if io::stdin().is_terminal() => Ok(output
                .ask("Paste the join token, and press Enter:")
                .parse()?),
            Some("-") => {
                let input = io::stdin().take(INPUT_MAX);
                let text = basic_os::text::read_from(input).map_err(SetupError::Input)?;
                Ok(text.parse()?)
            }
            Some(_) => Err(SetupError::TokenAsArgument),
            None => {
                let text = environment.join_token().ok_or(SetupError::NoToken)?;
                // Lossy conversion is safe: the replacement character is not valid in a token
                // either.
                Ok(text.to_string_lossy().parse()?)
            }
        }
    }

    fn report(
        &self,
        node: &NewNode,
        id: &str,
        attempts: &[Attempt],
        output: &mut Output,
    ) -> Result<(), CliError> {
        let run = self.setup.run_command(node);
        if self.setup.json {
            let attempts: Vec<_> = attempts.iter().map(to_json).collect();
            let response = json!({
                "config": node.file,
                "node": id,
                "cluster": node.loaded.config.node.cluster.as_str(),
                "attempts": attempts,
                "next": [run],
            });
            output.document(response.to_string().as_bytes())?;
        } else {
            output.text(&format!(
                "node {id} of cluster {} is set up: {}\n",
                node.loaded.config.node.cluster,
                node.file.display()
            ))?;
            for Attempt { address, outcome } in attempts {
                output.text(&match outcome {
                    Outcome::Reached { node } => {
                        format!("{address}: reached {node}, which has the same secret\n")
                    }
                    Outcome::Refused { reason } | Outcome::Away { reason } => {
                        format!("{address}: {reason}\n")
                    }
                })?;
            }
        }
        let refused = attempts.iter().find_map(|attempt| match &attempt.outcome {
            Outcome::Refused { reason } => Some(reason.clone()),
            _ => None,
        });
        if let Some(reason) = refused {
            return Err(SetupError::Refused { reason }.into());
        }
        let is_alone = !attempts.iter().any(Attempt::has_reached);
        if is_alone {
            output.remark("warning: no peer responds. Check that one runs, and that the firewall lets TCP and UDP through to its peer port. A node with a database serves nothing until it has reached the cluster");
        }
        if self.setup.json {
            return Ok(());
        }
        if is_alone {
            output.text("no peer was reachable; the node keeps retrying once it is started\n")?;
        }
        if self.setup.service {
            return Ok(());
        }
        output.text(&format!("start it:\n  {run}\n"))
    }
}

fn to_json(attempt: &Attempt) -> serde_json::Value {
    let address = attempt.address.to_string();
    match &attempt.outcome {
        Outcome::Reached { node } => {
            json!({ "address": address, "result": "reached", "node": node })
        }
        Outcome::Refused { reason } => {
            json!({ "address": address, "result": "refused", "reason": reason })
        }
        Outcome::Away { reason } => {
            json!({ "address": address, "result": "away", "reason": reason })
        }
    }
}
