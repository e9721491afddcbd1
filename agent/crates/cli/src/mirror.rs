//! `mirror`: shows how the hosts differ, makes them equal, and takes them back to an earlier snapshot.

use std::io;

use basic_agent_mirror::node::{Client, Proposal};
use basic_agent_setup::apply::confirm;
use clap::Args;

use crate::credentials::CredentialArgs;
use crate::installed::{Installed, failure};
use crate::output::Output;
use crate::table::{Cell, Table};
use crate::{CliError, block_on};
use basic_agent_config::{Environment, Printable, counted};

/// Flags of `mirror`.
#[derive(Debug, Args)]
pub(super) struct Mirror {
    /// List the snapshots that this host keeps.
    #[arg(long, conflicts_with = "rollback")]
    list: bool,
    /// Give all hosts the app's trees of an earlier snapshot, and restart the app. The data stays as it is [default: the one before the
    /// last change]
    #[arg(long, value_name = "SNAPSHOT")]
    rollback: Option<Option<String>>,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    credentials: CredentialArgs,
}

impl Mirror {
    /// The command without flags, for `configure --mirror`.
    pub(super) fn equalize(credentials: CredentialArgs, yes: bool) -> Self {
        Self {
            list: false,
            rollback: None,
            yes,
            credentials,
        }
    }

    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if !rustix::process::geteuid().is_root() {
            return Err(failure("mirror needs root; use sudo".to_owned()));
        }
        let agent = Installed::open(&self.credentials, environment)?;
        let mut address = agent.loaded.config.peer.listen;
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() {
                std::net::Ipv4Addr::LOCALHOST.into()
            } else {
                std::net::Ipv6Addr::LOCALHOST.into()
            });
        }
        let client = Client {
            connector: agent.connector(&agent.others()?.0)?,
            address,
        };
        if self.list {
            let mut table = Table::new(&["SNAPSHOT", "TIME", "WRITER"]);
            for head in call(client.history())? {
                table.row(
                    [
                        head.id(),
                        basic_agent_types::rfc3339_of_ms(head.time),
                        head.node,
                    ]
                    .map(Cell::new)
                    .into(),
                );
            }
            return output.text(&table.render(output));
        }
        output.remark("comparing the hosts' files");
        let proposal = match &self.rollback {
            Some(id) => call(client.propose_earlier(id.as_deref()))?,
            None => call(client.propose())?,
        };
        output.text(&describe(&proposal))?;
        let differs = |node: &String| {
            proposal
                .differences
                .get(node)
                .is_some_and(|listing| !listing.as_ref().is_ok_and(|listing| listing.count == 0))
        };
        let runs_on_all = agent.loaded.config.run_on == basic_agent_config::RunOn::All;
        let restarts = |node: &&String| differs(node) && (runs_on_all || **node == proposal.writer);
        if proposal.widens || proposal.differences.keys().any(differs) {
            let mut lines = vec!["replace the changed files, write the missing ones, and delete the added ones; each host saves its own in /var/lib/basic-agent/mirror/saved".to_owned()];
            lines.extend(proposal.widens.then(|| "from now on, give all hosts the writer's packages and logins; each keeps its own logins, and the files that only it has outside the app's trees".to_owned()));
            let restarted = proposal.differences.keys().filter(restarts);
            lines.extend(restarted.map(|node| format!("restart the app on {node}")));
            confirm(&lines, self.yes, output)?;
        }
        let failures = call(client.adopt(&proposal))?;
        if !failures.is_empty() {
            return Err(failure(Printable::plain(&failures.join("; ")).to_string()));
        }
        if proposal.is_current {
            output.remark("note: this has taken back only changes that were never published. To go back further, repeat `basic-agent mirror --rollback`");
        }
        output.text("the running hosts have the same code and settings\n")
    }
}

fn describe(proposal: &Proposal) -> String {
    let mut lines = vec![match &proposal.earlier {
        Some(head) => format!(
            "The snapshot {} of {} has:",
            head.id(),
            basic_agent_types::rfc3339_of_ms(head.time)
        ),
        None if proposal.is_whole => "The mirror has this whole server: its files, its packages, and its accounts with their passwords and keys. The app's trees are:".to_owned(),
        None => "The mirror has these paths of this host:".to_owned(),
    }];
    lines.extend(
        proposal
            .roots
            .iter()
            .map(|root| format!("  {}", root.display())),
    );
    let kept = proposal.kept.iter().map(|path| path.display());
    lines.extend(
        kept.map(|path| format!("{path} stays as it is, because the app has stored files there")),
    );
    for (node, listing) in &proposal.differences {
        match listing {
            Ok(listing) if listing.count == 0 => lines.push(format!("{node} has the same")),
            Ok(listing) => {
                lines.push(format!(
                    "{node} differs in {}{}:",
                    counted(listing.count, "path"),
                    if listing.count > listing.named.len() {
                        ", such as"
                    } else {
                        ""
                    }
                ));
                lines.extend(listing.named.iter().map(|path| format!("  {path}")));
            }
            Err(cause) => lines.push(format!("{node} is not compared: {cause}")),
        }
    }
    lines
        .iter()
        .map(|line| Printable::plain(line).to_string() + "\n")
        .collect()
}

fn call<T>(call: impl Future<Output = io::Result<T>>) -> Result<T, CliError> {
    block_on(async {
        call.await
            .map_err(|error| failure(Printable::plain(&error.to_string()).to_string()))
    })
}
