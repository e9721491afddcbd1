//! `configure`: reads a change from the flags or from an editor, and has `rollout` bring it to the nodes.

mod rollout;
mod server;

use std::io::{IsTerminal as _, stdin};

use basic_agent_config::Environment;
use basic_agent_setup::configure::change::Change;
use basic_agent_setup::configure::edits::{self, Edit, Operation};
use basic_agent_setup::configure::local;
use basic_os::program::Program;
use clap::Args;
use tempfile::TempDir;

use self::rollout::Rollout;
use crate::CliError;
use crate::credentials::CredentialArgs;
use crate::init::Passthrough;
use crate::installed::{Installed, failure};
use crate::output::{Output, shown};

const DRAFT: &str = "basic-agent.toml";

/// Flags of `configure`.
#[derive(Debug, Args)]
pub(super) struct Configure {
    /// Set a key, such as deploy.update=/usr/local/bin/update or jobs.report.schedule=@daily. May be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Add to a list, such as app.directories=/srv/app/uploads. For any other key, it is the same as --set.
    #[arg(long, value_name = "KEY=VALUE")]
    add: Vec<String>,
    /// Remove a key or a table, such as jobs.report or app.directories.uploads.
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Give all nodes this node's value of a key or a table, with this host's version of the files that it names.
    #[arg(long, value_name = "KEY")]
    copy: Vec<String>,
    /// Make the site's own addresses work on every node, as `init --detect --public` does, and give all nodes this
    /// host's sites of the web server. Run it on the writer, also after a change of those sites.
    #[arg(value_name = "MODE", value_parser = Passthrough::parse)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "passthrough")]
    #[arg(long, conflicts_with_all = ["set", "add", "unset", "copy", "local"])]
    public: Option<Passthrough>,
    /// Turn the mirror on, and give all hosts this host's files, packages and accounts. Run it on the host whose files are right.
    #[arg(long, conflicts_with_all = ["set", "add", "unset", "copy", "local", "public"])]
    mirror: bool,
    /// Replicate another database server or Redis, which has this port, address or URL on this host. Run it on the writer, whose
    /// data becomes the cluster's.
    #[arg(long, value_name = "ADDRESS")]
    #[arg(conflicts_with_all = ["set", "add", "unset", "copy", "local", "public", "mirror"])]
    add_database: Option<String>,
    /// Change only this node.
    #[arg(long)]
    local: bool,
    /// Move the writer although it has logical replication slots. The next writer lacks them, so their readers miss changes.
    #[arg(long)]
    lose_slots: bool,
    /// Remove a pattern from app.ignore, although the newest of the hosts' files then replaces the others.
    #[arg(long)]
    merge_ignored: bool,
    /// Do not ask. Without a terminal, it never does.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    credentials: CredentialArgs,
}

impl Configure {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        crate::init::log_decisions()?;
        let text = local::read()?;
        if self.mirror {
            self.change(
                edits::of_argument(&edits::parse(&text)?, Operation::Set, "app.mirror=true")?,
                environment,
                output,
            )?;
            return crate::mirror::Mirror::equalize(
                self.credentials,
                self.yes || !stdin().is_terminal(),
            )
            .execute(environment, output);
        }
        if let Some(given) = &self.add_database {
            return self.add_server(given, environment, output);
        }
        if self.public.is_some() {
            return self.make_public(environment, output);
        }
        if self
            .flags()
            .iter()
            .any(|(_, arguments)| !arguments.is_empty())
        {
            return self.change(self.edits(&text)?, environment, output);
        }
        let (draft, new) = edited(&text)?;
        let outcome = edits::parse(&text)
            .and_then(|old| Ok(edits::difference(&old, &edits::parse(&new)?)))
            .map_err(CliError::from)
            .and_then(|edits| self.change(edits, environment, output));
        if outcome.is_err() {
            let kept = draft.keep().join(DRAFT);
            output.remark(format_args!("your version is kept in {}", kept.display()));
        }
        outcome
    }

    fn make_public(&self, environment: &Environment, output: &mut Output) -> Result<(), CliError> {
        let agent = Installed::open(&self.credentials, environment)?;
        let status = agent.writer()?;
        if let Some(writer) = status.status.report.writer.filter(|_| !status.is_writer) {
            return Err(failure(format!(
                "run this on the writer, {}, where the app and its services can be examined. Nothing was changed",
                shown(&writer)
            )));
        }
        let Some(changes) = basic_agent_setup::public::changes(&agent.loaded, output)? else {
            output.remark("the settings are unchanged");
            return Ok(());
        };
        let settings = &agent.loaded.config;
        if settings.is_public() && !settings.public.is_passthrough() {
            output.remark("note: while a host's ports change hands, requests to that host fail for some seconds");
        }
        for change in changes.certificates.into_iter().chain([changes.addresses]) {
            let rollout = Rollout::plan(&agent, Some(change.for_origin()), Some(change), output)?;
            self.confirm(&rollout, output)?;
            rollout.run(output)?;
        }
        Ok(())
    }

    fn confirm(&self, rollout: &Rollout<'_>, output: &mut Output) -> Result<(), CliError> {
        if !self.lose_slots {
            rollout.check_slots()?;
        }
        if !self.yes && stdin().is_terminal() && !output.confirms() {
            return Err(failure(
                "that was not confirmed. Nothing was changed".to_owned(),
            ));
        }
        Ok(())
    }

    fn change(
        &self,
        edits: Vec<Edit>,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if edits.is_empty() {
            output.remark("the settings are unchanged");
            return Ok(());
        }
        for edit in &edits {
            let only = if edit.is_own() {
                "    # only on this node"
            } else {
                ""
            };
            output.remark(format_args!("{}{only}", shown(&edit.describe())));
        }
        if !self.merge_ignored {
            edits::refuse_unignoring(&edits::parse(&local::read()?)?, &edits)?;
        }
        let agent = Installed::open(&self.credentials, environment)?;
        let moved = move_of(&agent, &edits);
        let shared = Vec::from_iter(
            edits
                .iter()
                .filter(|it| !it.is_own() && !self.local)
                .cloned(),
        );
        let replaces_files = !self.copy.is_empty();
        let shared = (!shared.is_empty())
            .then(|| Change::new(shared, replaces_files))
            .transpose()?;
        let mut own = Change::new(edits, replaces_files)?;
        if let Some(shared) = &shared {
            own.id.clone_from(&shared.id);
        }
        let rollout = Rollout::plan(&agent, Some(own), shared, output)?;
        self.confirm(&rollout, output)?;
        rollout.run(output)?;
        if moved.is_none() || self.local {
            return Ok(());
        }
        // The other nodes can be reached only now.
        let mut seeds = Change::new(Vec::new(), false)?;
        seeds.moved = moved;
        Rollout::plan(&agent, None, Some(seeds), output)?.run(output)
    }

    /// In the order in which they apply.
    fn flags(&self) -> [(Operation, &[String]); 4] {
        [
            (Operation::Unset, &self.unset),
            (Operation::Copy, &self.copy),
            (Operation::Set, &self.set),
            (Operation::Add, &self.add),
        ]
    }

    fn edits(&self, text: &str) -> Result<Vec<Edit>, CliError> {
        let mut settings = edits::parse(text)?;
        let mut all = Vec::new();
        for (operation, arguments) in self.flags() {
            for argument in arguments {
                let edits = edits::of_argument(&settings, operation, argument)?;
                edits::apply(&mut settings, &edits)?;
                all.extend(edits);
            }
        }
        Ok(all)
    }
}

/// This node's peer address and its new one, if the edits change it.
fn move_of(agent: &Installed, edits: &[Edit]) -> Option<(String, String)> {
    let peer = &agent.loaded.config.peer;
    let edit = edits.iter().rfind(|it| it.name() == "peer.advertise")?;
    let new = edit.value.as_ref()?.trim_matches(['"', '\'']).to_owned();
    Some((peer.advertised(peer.listen).to_string(), new)).filter(|(old, new)| old != new)
}

/// Lets the operator edit a copy of the settings. Returns the directory of that copy, and its text.
fn edited(text: &str) -> Result<(TempDir, String), CliError> {
    let named = ["VISUAL", "EDITOR"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|it| !it.is_empty()));
    if named.is_none() && !stdin().is_terminal() {
        return Err(failure(
            "there is no terminal for an editor; give the change with --set or --add".to_owned(),
        ));
    }
    // Debian's `editor` is the one that the host's administrator has chosen.
    let editor = named.unwrap_or(r#""$(command -v editor || echo vi)""#.to_owned());
    let edit = || {
        let directory = tempfile::tempdir()?;
        let file = directory.path().join(DRAFT);
        basic_os::atomic::replace(&file, text.as_bytes())?;
        // The variable may have options, as in `code --wait`.
        let mut shell = Program::new("sh").command();
        let status = shell
            .args(["-c", &format!(r#"{editor} "$0""#)])
            .arg(&file)
            .status()?;
        if !status.success() {
            return Err(std::io::Error::other(format!("it has ended with {status}")));
        }
        Ok((directory, basic_os::text::read(&file)?))
    };
    edit().map_err(|error| {
        failure(format!(
            "the editor has failed: {error}. Nothing was changed"
        ))
    })
}
