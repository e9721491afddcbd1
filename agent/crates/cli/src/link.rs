//! `link`: links between clusters, and disaster recovery.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basic_agent_config::durations::parse_duration;
use basic_agent_config::{Environment, Printable};
use basic_agent_types::duration_ms;
use basic_agent_types::links::{
    LinkGrant, LinkInvitation, LinkList, LinkState, LinkStatus, LinkVerification,
};
use bytesize::ByteSize;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::CliError;
use crate::access::attributed;
use crate::client::{Client, Response, Target};
use crate::credentials::{CredentialArgs, link_token};
use crate::flags::{ChangeArgs, ClientArgs, FormatArgs};
use crate::output::{Colour, Output};
use crate::table::{Cell, Table};
use crate::time::{SLACK, as_parameter, span};

const PATH: &str = "/v1/links";

#[derive(Debug, Subcommand)]
pub(super) enum Link {
    /// Invite another cluster, and print a secret token that works once. This cluster becomes the primary.
    Invite(Invite),
    /// Accept an invitation, and start receiving the other cluster's data.
    Add {
        /// Read the token that `link invite` printed from standard input. Without this, it is taken from
        /// BASIC_AGENT_LINK_TOKEN.
        #[arg(value_name = "-")]
        invitation: Option<String>,
        /// The link's name in this cluster [default: the invitation's]
        #[arg(long)]
        name: Option<String>,
        /// Save and replace database rows that the primary does not have.
        #[arg(long)]
        adopt: bool,
        /// How long to wait for the first connection.
        #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = parse_duration)]
        timeout: Duration,
        #[command(flatten)]
        addresses: Addresses,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Show each link's state and lag, and the other cluster's health.
    Status {
        /// One link [default: all]
        name: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Stop the transfer in both directions. Nothing is lost.
    Pause(Named),
    /// Resume the transfer.
    Resume {
        /// Save and replace database rows that the primary does not have.
        #[arg(long)]
        adopt: bool,
        #[command(flatten)]
        link: Named,
    },
    /// Show the recovery point, then make this cluster the primary.
    ///
    /// A reachable primary hands over first, and no write is lost.
    Promote {
        /// Proceed without the primary. Its writes after the recovery point are missing until it returns.
        #[arg(long)]
        force: bool,
        /// Only show the recovery point.
        #[arg(long)]
        dry_run: bool,
        /// How long to wait for the handover [default: 60s, or 3s with --force]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        timeout: Option<Duration>,
        #[command(flatten)]
        link: Named,
    },
    /// Remove a link or an invitation, and revoke its credential. The data stays, and becomes writable.
    Remove(Named),
}

#[derive(Debug, Args)]
pub(super) struct Named {
    /// The link.
    name: String,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
pub(super) struct Addresses {
    /// Where the other cluster reaches this one's peer ports [default: the members' addresses]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    address: Vec<String>,
    /// The other cluster's peer ports, for this cluster to connect to.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    dial: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct Invite {
    /// A name for the link.
    name: String,
    /// Collections to link, or '*' for all of the default tenant.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    collections: Vec<String>,
    /// Tenants to link, with their documents and shared files.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    tenants: Vec<String>,
    /// A namespace of shared files to link, as NS or TENANT/NS. A path to a file is the agent's configuration.
    #[arg(long, value_name = "NS")]
    config: Vec<String>,
    /// Link the app's database. It has one primary, even with --two-way.
    #[arg(long)]
    database: bool,
    /// Let both clusters write documents and shared files.
    #[arg(long)]
    two_way: bool,
    /// Never let the standby be promoted, so that nothing flows back.
    #[arg(long)]
    no_promote: bool,
    /// Bytes per second in each direction, such as 10MB [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = bandwidth)]
    bandwidth: Option<u64>,
    /// How long the invitation can be used.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    expires: Duration,
    #[command(flatten)]
    addresses: Addresses,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    /// The agent's API [default: from the configuration]
    #[arg(long, value_name = "URL")]
    api: Option<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl Link {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let connect = |change: &ChangeArgs| change.client.api(environment).map(Client::new);
        let (Named { name, change }, action, body) = match self {
            Self::Invite(invite) => return invite.execute(environment, output).await,
            Self::Status {
                name,
                client,
                format,
            } => {
                let client = Client::new(client.api(environment)?);
                let response = client
                    .get(name.as_deref().map_or_else(|| Target::new(PATH), target))
                    .await?;
                return show(&response, name.is_some(), format, output);
            }
            Self::Add {
                invitation,
                name,
                adopt,
                timeout,
                addresses,
                change,
            } => {
                let invitation = link_token(invitation.as_deref(), environment)?;
                let body = change.body(json!({
                    "token": invitation, "name": name, "adopt": adopt, "timeout_ms": duration_ms(timeout),
                    "addresses": addresses.address, "dial_addresses": addresses.dial,
                }));
                let client = connect(&change)?.with_timeout(timeout.saturating_add(SLACK));
                return show(
                    &client.post(Target::new(PATH), body).await?,
                    true,
                    change.format,
                    output,
                );
            }
            Self::Remove(Named { name, change }) => {
                let removal = attributed(target(&name), change.why.clone());
                let response = connect(&change)?.delete(removal).await?;
                output.remark(format_args!(
                    "removed {name}; remove it in the other cluster too"
                ));
                return show(&response, false, change.format, output);
            }
            Self::Promote {
                force,
                dry_run,
                timeout,
                link: Named { name, change },
            } => {
                let client = connect(&change)?;
                let before = client.get(target(&name)).await?;
                if dry_run && change.format.json {
                    return output.document(&before.body);
                }
                let point = recovery_point(&before.json()?);
                match change.format.json {
                    true => output.remark(point),
                    false => output.text(&format!("{point}\n"))?,
                }
                if dry_run {
                    return Ok(());
                }
                let body =
                    change.body(json!({"force": force, "timeout_ms": timeout.map(duration_ms)}));
                let client = client.with_timeout(timeout.unwrap_or(SLACK).saturating_add(SLACK));
                let began = Instant::now();
                let response = client.post(target(&name).segment("promote"), body).await?;
                if change.format.json {
                    return output.document(&response.body);
                }
                let how = match response.json::<LinkStatus>()?.forced {
                    true => {
                        "without a handover; send clients here, and keep them away from the former primary"
                    }
                    false => "after a handover; no write was lost",
                };
                let took = span(duration_ms(began.elapsed()));
                return output.text(&format!(
                    "this cluster became the primary in {took}, {how}\n"
                ));
            }
            Self::Pause(link) => (link, "pause", json!({})),
            Self::Resume { adopt, link } => (link, "resume", json!({"adopt": adopt})),
        };
        let response = connect(&change)?
            .post(target(&name).segment(action), change.body(body))
            .await?;
        show(&response, true, change.format, output)
    }
}

impl Invite {
    async fn execute(self, environment: &Environment, output: &mut Output) -> Result<(), CliError> {
        let is_file = |value: &String| {
            value.ends_with(".toml") || (value.contains('/') && Path::new(value).is_file())
        };
        let (mut files, namespaces): (Vec<_>, Vec<_>) = self.config.into_iter().partition(is_file);
        let client = ClientArgs {
            api: self.api,
            config: files.pop().map(PathBuf::from),
            credentials: self.credentials,
        };
        let names = |lists: Vec<String>| {
            let names = lists.iter().flat_map(|list| list.split(',')).map(str::trim);
            names
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect()
        };
        let grant = LinkGrant {
            collections: names(self.collections),
            tenants: names(self.tenants),
            config: names(namespaces),
            database: self.database,
            two_way: self.two_way,
            no_promote: self.no_promote,
            bandwidth: self.bandwidth,
        };
        let body = json!({
            "name": self.name, "grant": grant, "expires_ms": duration_ms(self.expires),
            "addresses": self.addresses.address, "dial_addresses": self.addresses.dial,
            "by": crate::user::user(), "why": self.why,
        });
        let client = Client::new(client.api(environment)?);
        let response = client
            .post(Target::new("/v1/link-invitations"), body.to_string().into())
            .await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let LinkInvitation { token, expires, .. } = response.json()?;
        output.remark(format_args!("run `basic-agent link add -` in the other cluster before {expires}, and paste the token; keep it secret"));
        output.text(&format!("{}\n", Printable::plain(&token)))
    }
}

/// `sync verify --link`.
pub(super) async fn verify(
    name: &str,
    timeout: Duration,
    format: FormatArgs,
    client: &Client,
    output: &mut Output,
) -> Result<(), CliError> {
    let target = target(name)
        .segment("verify")
        .parameter("timeout", &as_parameter(timeout));
    let response = client
        .with_timeout(timeout.saturating_add(SLACK))
        .post(target, "{}".into())
        .await?;
    let report: LinkVerification = response.json()?;
    if format.json {
        output.document(&response.body)?;
    } else {
        let mut text = String::new();
        for difference in &report.differences {
            let line = format!("{}: {}", difference.item, difference.detail);
            let _ = writeln!(text, "{}", Printable::plain(&line));
        }
        let verdict = match report.truncated {
            _ if report.consistent => "the clusters match",
            true => "more may differ than is listed",
            false => "the clusters differ",
        };
        let LinkVerification {
            documents,
            tables,
            in_flight,
            ..
        } = report;
        output.text(&format!("{text}{verdict} (documents: {documents}, tables: {tables}, changed meanwhile: {in_flight})\n"))?;
    }
    report.consistent.then_some(()).ok_or(CliError::Attention)
}

fn target(name: &str) -> Target {
    Target::new(PATH).segment(name)
}

fn bandwidth(text: &str) -> Result<u64, String> {
    Ok(text.trim_end_matches("/s").parse::<ByteSize>()?.as_u64())
}

fn recovery_point(link: &LinkStatus) -> String {
    match link.recovery_point.as_ref().zip(link.lag_ms) {
        Some((point, lag)) => format!(
            "recovery point: {} ({} behind)",
            Printable::plain(point),
            span(lag)
        ),
        None => "recovery point: none; no complete copy has arrived".to_owned(),
    }
}

fn show(
    response: &Response,
    single: bool,
    format: FormatArgs,
    output: &mut Output,
) -> Result<(), CliError> {
    if format.json {
        return output.document(&response.body);
    }
    let links = match single {
        true => vec![response.json()?],
        false => response.json::<LinkList>()?.items,
    };
    if links.is_empty() {
        return output.text("no links; `basic-agent link invite` creates one\n");
    }
    let word = |value: serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let mut table = Table::new(&[
        "LINK",
        "CLUSTER",
        "STATE",
        "OUR ROLE",
        "LAG",
        "CARRIER",
        "THEIR HEALTH",
        "DATA",
    ]);
    let mut causes = String::new();
    for link in links {
        let colour = match link.state {
            LinkState::Connected => Colour::Good,
            LinkState::Disconnected | LinkState::Expired => Colour::Bad,
            _ => Colour::Doubtful,
        };
        let LinkGrant {
            collections,
            tenants,
            config,
            database,
            ..
        } = link.grant;
        let data = (database.then(|| "database".to_owned()).into_iter())
            .chain(collections)
            .chain(tenants.iter().map(|name| format!("tenant {name}")))
            .chain(config.iter().map(|name| format!("config {name}")));
        let health = link.remote.filter(|_| link.carrier.is_some());
        table.row(vec![
            Cell::new(&link.name),
            Cell::optional(link.cluster),
            Cell::new(word(json!(link.state))).painted(Some(colour)),
            Cell::new(word(json!(link.role))),
            Cell::optional(link.lag_ms.map(span)),
            Cell::optional(link.carrier),
            Cell::optional(health.map(|health| {
                format!(
                    "{}/{} serving, {} errors",
                    health.serving, health.nodes, health.errors
                )
            })),
            Cell::new(data.collect::<Vec<_>>().join(", ")),
        ]);
        if let Some(cause) = link.cause {
            let _ = writeln!(
                causes,
                "{}",
                Printable::plain(&format!("{}: {cause}", link.name))
            );
        }
    }
    output.text(&(table.render(output) + &causes))
}
