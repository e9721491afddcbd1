//! `backup promote`, and the status of a standby site.

use std::time::{Duration, Instant};

use basic_agent_backup::DATABASE_TIMEOUT;
use basic_agent_config::Environment;
use basic_agent_types::restore::StandbySite;
use basic_agent_types::status::Status;
use clap::Args;
use serde_json::json;
use tokio::time::sleep;

use crate::CliError;
use crate::client::{Client, ClientError, Target};
use crate::flags::ChangeArgs;
use crate::output::{Output, shown};
use crate::time::span;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the command waits for the promoted node. That goes on by itself afterwards.
const READY_TIMEOUT: Duration = Duration::from_secs(600);

/// Flags of `backup promote`.
#[derive(Debug, Args)]
pub(super) struct Promote {
    /// Go on although the other site still stores its log, or the storage cannot be read. The other site's later writes
    /// are then missing here.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(super) change: ChangeArgs,
}

impl Promote {
    pub(super) async fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = Client::new(self.change.client.api(environment)?);
        let body = self.change.body(json!({ "force": self.force }));
        let patient = client.with_timeout(DATABASE_TIMEOUT);
        let response = patient
            .post(Target::new("/v1/backups/promote"), body)
            .await?;
        let site: StandbySite = response.json()?;
        for what in &site.omitted {
            output.remark(format_args!("not in the backup: {}", shown(what)));
        }
        output.remark(match site.ended_cleanly {
            Some(true) => "the other site stopped cleanly, and this one has all its writes",
            Some(false) => {
                "the other site did not stop cleanly, so its last seconds of writes and its last \
                 minute of Redis may be missing"
            }
            None => {
                "it is unknown whether the other site stopped cleanly, so its last writes may be \
                 missing"
            }
        });
        output.remark("the data is in place, and the agent restarts with the app");
        let began = Instant::now();
        while !is_ready(&client).await {
            if began.elapsed() > READY_TIMEOUT {
                let message =
                    "the site is promoted, but its node has not become ready; see the agent's log";
                return Err(CliError::Agent(message.into()));
            }
            sleep(POLL_INTERVAL).await;
        }
        output.remark("point the clients to this host, start the app if the agent does not launch it, and join other hosts with `basic-agent token`");
        if self.change.format.json {
            return output.document(&response.body);
        }
        let moment = site.moment.unwrap_or_default();
        output.text(&format!("promoted, with the state of {}\n", shown(&moment)))
    }
}

/// The first line of `status`, if the agent is a standby site's.
pub(crate) async fn standby_line(client: &Client) -> Result<Option<String>, ClientError> {
    let site: StandbySite = match client.get(Target::new("/v1/backups/standby")).await {
        Err(ClientError::Refused { refusal }) if refusal.code() == "not-configured" => {
            return Ok(None);
        }
        response => response?.json()?,
    };
    let state = match site.moment.as_deref().zip(site.lag_ms) {
        Some((moment, lag)) => format!(
            "it has the state of {}, {} behind",
            shown(moment),
            span(lag)
        ),
        None => "it has no data yet".to_owned(),
    };
    let work = match (site.is_copying, site.has_all_stored) {
        (true, _) => "; a base copy is being replayed",
        (false, true) => "; the storage has nothing newer",
        (false, false) => "",
    };
    let place = shown(&site.place);
    Ok(Some(format!("standby site for {place}: {state}{work}\n")))
}

/// The agent of a standby site is never ready, and none responds during the restart.
async fn is_ready(client: &Client) -> bool {
    let response = client.get(Target::new("/v1/status")).await;
    response.is_ok_and(|it| it.json::<Status>().is_ok_and(|status| status.ready))
}
