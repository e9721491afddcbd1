//! `drain`, `undrain`, `fail`, `revive`, `weight` and `remove`: records a decision about a node and waits for it to
//! take effect.
//!
//! The contacted agent stores the decision, and every node applies it. The command waits only for that agent: until
//! its member list reflects the decision and, for `drain`, until its proxy has no request in flight to the node.
//! Other agents follow after the replication delay.

use std::fmt::Write as _;
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::time::Duration;

use basic_agent_types::Attribution;
use basic_agent_types::members::{Decided, DecisionView, Member, Members, SetWeight};
use basic_agent_types::status::Status;
use clap::Args;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::CliError;
use super::client::{Client, ClientError, Target};
use super::flags::ClientArgs;
use super::output::Output;
use super::user::user;
use basic_agent_config::Printable;

/// How often to check whether the decision has taken effect.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Flags of `drain`, `undrain`, `fail` and `revive`.
#[derive(Debug, Args)]
pub(super) struct Decide {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    /// The node's id, as `basic-agent members` shows it.
    #[arg(value_name = "NODE")]
    node: String,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Proceed even if no other node accepts requests.
    #[arg(long)]
    force: bool,
    /// How long to wait for the decision to take effect.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = basic_agent_config::durations::parse_duration)]
    timeout: Duration,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Flags of `weight`.
#[derive(Debug, Args)]
pub(super) struct Weight {
    #[command(flatten)]
    pub(super) decide: Decide,
    /// Its share of the load relative to the others, 0 to 65535; or `default` for the node's configured weight.
    #[arg(value_name = "N", value_parser = parse_share)]
    share: Share,
}

/// Flags of `remove`.
#[derive(Debug, Args)]
pub(super) struct Remove {
    #[command(flatten)]
    pub(super) decide: Decide,
    /// Do not ask for confirmation, even if the node is running.
    #[arg(long)]
    yes: bool,
    /// Remove the node even if it may have the only copy of acknowledged writes, which are then lost.
    #[arg(long)]
    lose_writes: bool,
}

/// A share of the load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Share {
    Own,
    Fixed(u16),
}

/// What is decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Drain,
    Undrain,
    Fail,
    Revive,
    Weight,
    Remove,
    /// Removes a node together with the writes that only it has.
    Abandon,
    /// Removes a server, which has no agent to stop and cannot rejoin.
    Unregister,
}

fn parse_share(text: &str) -> Result<Share, std::num::ParseIntError> {
    match text {
        "default" => Ok(Share::Own),
        number => number.parse().map(Share::Fixed),
    }
}

impl Verb {
    fn path(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Undrain => "undrain",
            Self::Fail => "fail",
            Self::Revive => "revive",
            Self::Weight => "weight",
            Self::Remove | Self::Abandon | Self::Unregister => "remove",
        }
    }

    /// Describes the decision's effect on the node.
    fn effect(self, decision: &DecisionView) -> String {
        let effect = match self {
            Self::Drain => "gets no new requests",
            Self::Undrain => "accepts requests",
            Self::Fail => "is marked as failed",
            Self::Revive => "is not marked as failed by an operator",
            Self::Remove | Self::Abandon => {
                "is removed; it can only rejoin with `basic-agent join -`"
            }
            Self::Unregister => "is removed; `basic-agent register` brings it back",
            Self::Weight => match decision.weight {
                Some(weight) => return format!("has the weight {weight}"),
                None => "has the weight that it announces",
            },
        };
        effect.to_owned()
    }
}

impl Weight {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let share = match self.share {
            Share::Own => Value::Null,
            Share::Fixed(share) => json!(share),
        };
        self.decide
            .submit(Verb::Weight, Some(share), client, output)
            .await
    }
}

impl Remove {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let node = &self.decide.node;
        let members: Members = client.get(Target::new("/v1/members")).await?.json()?;
        if members.own_id == *node {
            return Err(CliError::RemovesItself { node: node.clone() });
        }
        let known = members.members.iter().find(|member| member.id == *node);
        let verb = match known.map(|member| member.agent) {
            Some(false) => Verb::Unregister,
            _ if self.lose_writes => Verb::Abandon,
            _ => Verb::Remove,
        };
        let stores = crate::public::stores(client, output).await;
        for store in stores.iter().filter(|store| store.node == *node) {
            let loss = crate::public::loss_of(&store.name, node);
            output.remark(format_args!("warning: {}", Printable::plain(&loss)));
        }
        if let Some(state) = known.and_then(running_state)
            && verb != Verb::Unregister
            && !self.yes
        {
            confirm(node, state)?;
        }
        self.decide.submit(verb, None, client, output).await
    }
}

/// The state of a member that runs, as far as the agent knows.
fn running_state(member: &Member) -> Option<&str> {
    let state = member.state.as_str();
    (!matches!(state, "left" | "failed" | "removed" | "maintenance")).then_some(state)
}

/// Asks for confirmation on a terminal. Without a terminal, the removal is refused.
fn confirm(node: &str, state: &str) -> Result<(), CliError> {
    let refused = || CliError::Unconfirmed {
        node: node.to_owned(),
        state: state.to_owned(),
    };
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return Err(refused());
    }
    let question = format!(
        "{} is {}; remove it, and stop its agent? [y/N] ",
        Printable::plain(node),
        Printable::plain(state)
    );
    let mut stderr = io::stderr();
    let mut response = String::new();
    let asked = stderr
        .write_all(question.as_bytes())
        .and_then(|()| stderr.flush());
    // A failure to ask or to read counts as a refusal.
    if asked
        .and_then(|()| stdin.lock().read_line(&mut response))
        .is_err()
    {
        return Err(refused());
    }
    let response = response.trim();
    if response.eq_ignore_ascii_case("y") || response.eq_ignore_ascii_case("yes") {
        Ok(())
    } else {
        Err(refused())
    }
}

impl Decide {
    pub(super) async fn execute(
        self,
        verb: Verb,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        self.submit(verb, None, client, output).await
    }

    async fn submit(
        self,
        verb: Verb,
        weight: Option<Value>,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let (by, why) = (self.by.clone().or_else(user), self.why.clone());
        let request = match weight {
            Some(weight) => json!(SetWeight { weight, by, why }),
            None => json!(Attribution { by, why }),
        };
        let body = request.to_string().into();
        let node = Target::new("/v1/members").segment(&self.node);
        let target = match verb {
            Verb::Remove | Verb::Abandon | Verb::Unregister => node,
            verb => node.segment(verb.path()),
        };
        let target = match self.force {
            true => target.parameter("force", "true"),
            false => target,
        };
        let target = match verb {
            Verb::Abandon => target.parameter("lose_writes", "true"),
            _ => target,
        };
        let response = match verb {
            Verb::Weight => client.put(target, body).await?,
            Verb::Remove | Verb::Abandon | Verb::Unregister => {
                client.delete_with(target, body).await?
            }
            _ => client.post(target, body).await?,
        };
        let decided: Decided = response.json()?;
        let state = self.wait(verb, &decided, client, output).await?;
        if self.json {
            return output.document(&response.body);
        }
        let unchanged = decided.result == "unchanged";
        let effect = match decided.ended_conflict {
            true => "keeps its id and accepts writes again".to_owned(),
            false => verb.effect(&decided.decision),
        };
        let already = if unchanged {
            "nothing was changed: "
        } else {
            ""
        };
        let mut text = format!("{already}{} {effect}", self.node);
        if let Some(state) = state {
            // Writing to a string cannot fail.
            let _ = write!(text, "; its state is {}", Printable::plain(&state));
        }
        text.push('\n');
        output.text(&text)?;
        if let Some(hint) = self.hint(verb, &decided, unchanged) {
            output.remark(hint);
        }
        Ok(())
    }

    /// A hint for when the decision probably does not do what the operator intended.
    fn hint(&self, verb: Verb, decided: &Decided, unchanged: bool) -> Option<String> {
        let node = &self.node;
        match verb {
            Verb::Revive if unchanged => Some(format!(
                "if two nodes have the id {node}, point --api at the one that should keep it"
            )),
            Verb::Undrain if decided.decision.failed => Some(format!(
                "an operator also marked {node} as failed; `basic-agent revive {node}` undoes that"
            )),
            _ => None,
        }
    }

    /// Waits until the contacted agent reflects the decision and, for a drain, has no requests in
    /// flight to the node. Returns the node's state.
    async fn wait(
        &self,
        verb: Verb,
        decided: &Decided,
        client: &Client,
        output: &mut Output,
    ) -> Result<Option<String>, CliError> {
        let started = Instant::now();
        let mut printed = String::new();
        loop {
            let members: Members = client.get(Target::new("/v1/members")).await?.json()?;
            let member = members.members.into_iter().find(|one| one.id == self.node);
            let awaited = match &member {
                Some(member) if member.decision != decided.decision => {
                    Some("the decision to appear in this agent's member list".to_owned())
                }
                Some(_) if verb == Verb::Drain => in_flight(client, &self.node).await?,
                _ => None,
            };
            let Some(awaited) = awaited else {
                return Ok(member
                    .map(|member| member.state)
                    .or_else(|| decided.state.clone()));
            };
            if started.elapsed() >= self.timeout {
                return Err(CliError::StillAwaited {
                    node: self.node.clone(),
                    awaited,
                    waited: self.timeout,
                });
            }
            if awaited != printed {
                output.remark(format_args!("waiting for {awaited}"));
                printed = awaited;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Describes the wait if the agent's own proxy still has requests in flight to this node.
async fn in_flight(client: &Client, node: &str) -> Result<Option<String>, ClientError> {
    let status: Status = client.get(Target::new("/v1/status")).await?.json()?;
    let mut endpoints = status.proxy.endpoints.iter();
    let endpoint = endpoints.find(|endpoint| endpoint.id == node);
    Ok(match endpoint.map(|endpoint| endpoint.in_flight) {
        None | Some(0) => None,
        Some(1) => Some("the last request to it through this agent's proxy to end".to_owned()),
        Some(count) => Some(format!(
            "{count} requests to it through this agent's proxy to end"
        )),
    })
}
