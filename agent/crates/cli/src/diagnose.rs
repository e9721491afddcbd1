//! `doctor`: checks this host for problems. It needs no running agent and changes nothing.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::builder::UnknownArgumentValueParser;
use clap::{Arg, Args};

use crate::doctor::{self, Check, Report, Verdict};
use basic_agent_config::{Config, Environment, Printable, Sources};
use basic_agent_setup::systemd::service;
use basic_agent_setup::{Error, Operator, block_on};
use basic_os::host::sockets::tcp_holder;

use super::CliError;
use super::credentials::TokenArgs;
use super::flags::{FormatArgs, file_or_default};
use super::output::{Colour, Output};
use super::running::Agent;
use super::settings::SettingsArgs;

/// Flags of `doctor`: those of `run`, and how the result is printed.
#[derive(Debug, Args)]
#[command(arg = no_api())]
pub(super) struct Doctor {
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    token: TokenArgs,
    #[command(flatten)]
    format: FormatArgs,
    /// Instead of the checks, save the facts from which `init --detect` makes its plan, for a bug report.
    ///
    /// The file has no passwords, keys or contents of the app's data. It has the names of files, units, accounts and
    /// databases. Give the app's address with --app-url, and use sudo.
    #[arg(long, value_name = "FILE", conflicts_with = "json")]
    snapshot: Option<PathBuf>,
}

/// Rejects `--api`, which most commands have, with an explanation. The closest flag here,
/// `--api-listen`, would change what is checked.
fn no_api() -> Arg {
    let instead = "`doctor` checks this host using the agent's configuration (--config); to query a running agent, use \
                   `basic-agent status --api URL`";
    Arg::new("api")
        .long("api")
        .value_name("URL")
        .value_parser(UnknownArgumentValueParser::suggest(instead))
        .hide(true)
}

impl Doctor {
    /// Fails if a check failed. Warnings and unknown results do not count.
    pub(super) fn execute(
        self,
        environment: Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let credentials = self.token.headers(&environment)?;
        let mut sources = self.settings.sources(environment);
        complete(&mut sources, output);
        if let Some(file) = self.snapshot {
            return Ok(save_snapshot(&sources, file, output)?);
        }
        let report = block_on(doctor::examine_with(&sources, &credentials))?;
        if self.format.json {
            // Serializing a struct of strings and numbers cannot fail.
            let json = serde_json::to_vec_pretty(&report).unwrap_or_default();
            output.document(&json)?;
        } else {
            let (checks, summary) = (describe(&report.checks, output), summary(&report, output));
            output.text(&format!("{checks}\n{summary}\n"))?;
        }
        match report.verdict {
            Verdict::Failure => Err(CliError::Attention),
            Verdict::Ok | Verdict::Unknown | Verdict::Warning => Ok(()),
        }
    }
}

impl Operator for Output {
    fn confirms(&mut self) -> bool {
        Self::confirms(self)
    }

    fn examine(&mut self, config: Config) -> Result<bool, Error> {
        let mut report = block_on(doctor::examine_setup(config))?;
        report.checks.retain(|check| check.verdict != Verdict::Ok);
        for line in describe(&report.checks, self).lines() {
            self.remark(line);
        }
        Ok(report.verdict != Verdict::Failure)
    }
}

fn save_snapshot(sources: &Sources, file: PathBuf, output: &mut Output) -> Result<(), Error> {
    let report =
        basic_agent_setup::plan::snapshot::Report::of_host(&Config::load(sources)?.config)?;
    report.plan.iter().for_each(|line| output.remark(line));
    if std::path::Path::new(service::CONFIG).exists() {
        output.remark("note: that is the plan for a new set-up. This host is a node already, so a refusal above says nothing about its cluster");
    }
    let json = serde_json::to_vec_pretty(&report).map_err(|it| Error::Other(Box::new(it)))?;
    let created = basic_os::paths::create_new(&file, 0o600);
    created
        .and_then(|mut it| std::io::Write::write_all(&mut it, &json))
        .map_err(|it| Error::File(file.clone(), it))?;
    output.remark(format_args!("saved the snapshot in {}. It names files, units and accounts, so read it before you publish it", file.display()));
    Ok(())
}

/// Adds the settings of the agent that the operator most likely means.
fn complete(sources: &mut Sources, output: &mut Output) {
    let mut agents = Agent::using(sources.file.as_deref());
    // The agents of `dev` share a file. With flags, the operator has chosen among them.
    if agents.len() > 1 && !sources.flags.is_empty() {
        return;
    }
    if agents.is_empty() && sources.file.is_none() && sources.flags.is_empty() {
        let listener = sources.api_listen().ok().and_then(tcp_holder);
        let agent = listener.and_then(|process| Agent::of_process(process.pid));
        match agent.filter(|agent| std::env::set_current_dir(agent.directory()).is_ok()) {
            Some(agent) => {
                sources.file = file_or_default(agent.file.clone(), &sources.environment);
                agents.push(agent);
            }
            None => {
                sources.file = Some(service::CONFIG.into()).filter(|file: &PathBuf| file.is_file());
            }
        }
    }
    if let Some(Agent { pid, flags, .. }) = agents.into_iter().next()
        && !flags.is_empty()
    {
        output.remark(format_args!(
            "using the flags of the running agent (pid {pid})"
        ));
        sources.flags.splice(..0, flags);
    }
}

/// A line for each check, with evidence and next step where something is to be done. Writing to a string cannot fail.
fn describe(checks: &[Check], output: &Output) -> String {
    let names = checks.iter().map(|check| check.name.chars().count());
    let width = names.max().unwrap_or(0);
    let mut text = String::new();
    for check in checks {
        let colour = match check.verdict {
            Verdict::Ok => Colour::Good,
            Verdict::Unknown => Colour::Faint,
            Verdict::Warning => Colour::Doubtful,
            Verdict::Failure => Colour::Bad,
        };
        let verdict = format!("{:<7}", check.verdict.as_str());
        let _ = writeln!(
            text,
            "{}  {:<width$}  {}",
            output.paint(Some(colour), &verdict),
            shown(&check.name),
            shown(&check.fact)
        );
        if check.verdict <= Verdict::Unknown {
            continue;
        }
        for line in &check.evidence {
            let _ = writeln!(text, "           evidence  {}", shown(line));
        }
        if let Some(next) = &check.next {
            let _ = writeln!(text, "           next      {}", shown(next));
        }
    }
    text
}

fn summary(report: &Report, output: &Output) -> String {
    let counted = [
        (Verdict::Failure, "failure", "failures"),
        (Verdict::Warning, "warning", "warnings"),
        (
            Verdict::Unknown,
            "check without a result",
            "checks without a result",
        ),
    ];
    let parts: Vec<String> = counted
        .into_iter()
        .filter_map(|(verdict, one, several)| match report.count(verdict) {
            0 => None,
            1 => Some(format!("1 {one}")),
            count => Some(format!("{count} {several}")),
        })
        .collect();
    let fine = report.count(Verdict::Ok);
    let text = match parts.as_slice() {
        [] => format!("all {fine} checks passed"),
        parts => format!("{}; {fine} checks passed", parts.join(", ")),
    };
    let colour = match report.verdict {
        Verdict::Ok | Verdict::Unknown => Colour::Good,
        Verdict::Warning => Colour::Doubtful,
        Verdict::Failure => Colour::Bad,
    };
    output.paint(Some(colour), &text)
}

fn shown(text: &str) -> String {
    Printable::plain(text).to_string()
}
