//! `keys list|rotate|retire`: the secrets of the cluster, by their ids.
//!
//! `rotate` starts a rotation and waits until every live member uses the new key. The rotation continues if the
//! command exits. With two concurrent rotations, all nodes converge on the later key, and the other command reports
//! that it was superseded.

use std::collections::BTreeMap;
use std::time::Duration;

use basic_agent_types::Attribution;
use basic_agent_types::keys::{KeyHolder, KeyRing, KeyRotation};
use clap::{Args, Subcommand};

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::CliError;
use super::client::{Client, ClientError, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::output::{Colour, Output};
use super::table::{Cell, Table};
use super::user::user;
use basic_agent_config::Printable;

/// How often a rotation's progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Flags of `keys`.
#[derive(Debug, Args)]
pub(super) struct Keys {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the keys and the nodes that have them.
    List {
        #[command(flatten)]
        client: ClientArgs,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Generate a new key, distribute it and wait until every node uses it, without downtime.
    ///
    /// Rotation does not revoke access: anyone with a cluster key can decrypt the next one. If a key is compromised,
    /// give every node a new secret instead: set `[peer] secret_file` or BASIC_AGENT_PEER_SECRET and restart, or
    /// `join` with a token from a node that has the new secret. Then retire the old keys.
    Rotate {
        #[command(flatten)]
        order: Order,
        /// How long to wait.
        #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = basic_agent_config::durations::parse_duration)]
        timeout: Duration,
    },
    /// Stop accepting an old key on all nodes. Agents reconnect to each other once.
    Retire {
        /// The key's id, as `basic-agent keys list` shows it.
        #[arg(value_name = "ID")]
        id: String,
        /// Retire the key even if offline members would be unable to rejoin automatically.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        order: Order,
    },
}

/// Flags of everything that changes the keys.
#[derive(Debug, Args)]
struct Order {
    #[command(flatten)]
    client: ClientArgs,
    /// The reason, for the audit log.
    #[arg(long, value_name = "TEXT")]
    why: Option<String>,
    /// The operator's name, for the audit log [default: $USER or $LOGNAME]
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    #[command(flatten)]
    format: FormatArgs,
}

/// A rotation's progress among the live members.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    /// All use this key, the one that was made or a later one of another rotation.
    Done(String),
    /// These use neither.
    Missing(Vec<String>),
}

impl Keys {
    /// How the agent is found.
    pub(super) fn client(&self) -> &ClientArgs {
        match &self.action {
            Action::List { client, .. } => client,
            Action::Rotate { order, .. } | Action::Retire { order, .. } => &order.client,
        }
    }

    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        match self.action {
            Action::List { format, .. } => list(client, format, output).await,
            Action::Rotate { order, timeout } => rotate(client, order, timeout, output).await,
            Action::Retire { id, force, order } => {
                let force = force.then_some("true");
                let target = Target::new("/v1/keys").segment(&id).segment("retire");
                let target = target.optional("force", force);
                let response = client.post(target, order.document()).await?;
                if order.format.json {
                    return output.document(&response.body);
                }
                let id = Printable::plain(&id);
                output.text(&format!(
                    "key {id} is retired; nodes with no other key are now refused\n"
                ))
            }
        }
    }
}

impl Order {
    fn document(&self) -> bytes::Bytes {
        let by = self.by.clone().or_else(user);
        json!(Attribution {
            by,
            why: self.why.clone()
        })
        .to_string()
        .into()
    }
}

async fn list(client: &Client, format: FormatArgs, output: &mut Output) -> Result<(), CliError> {
    let response = client.get(Target::new("/v1/keys")).await?;
    if format.json {
        return output.document(&response.body);
    }
    let view: KeyRing = response.json()?;
    let mut keys = Table::new(&["KEY", "STATE", "SINCE"]);
    for key in &view.keys {
        let (state, colour) = if key.id == view.in_use {
            ("in use", Some(Colour::Good))
        } else {
            ("installed", None)
        };
        let created = key.created.as_deref().unwrap_or("the beginning");
        let cells = [
            Cell::new(&key.id),
            Cell::new(state).painted(colour),
            Cell::new(created),
        ];
        keys.row(cells.into());
    }
    for key in &view.retired {
        let state = Cell::new("retired").painted(Some(Colour::Faint));
        keys.row(vec![Cell::new(&key.id), state, Cell::new(&key.at)]);
    }
    let mut members = Table::new(&["MEMBER", "STATE", "USES", "HAS"]);
    for member in &view.members {
        members.row(vec![
            Cell::new(&member.id),
            Cell::new(&member.state),
            Cell::optional(member.in_use.as_ref()),
            Cell::new(member.installed.join(",")),
        ]);
    }
    let text = format!("{}\n{}", keys.render(output), members.render(output));
    output.text(&text)
}

async fn rotate(
    client: &Client,
    order: Order,
    limit: Duration,
    output: &mut Output,
) -> Result<(), CliError> {
    let response = client
        .post(Target::new("/v1/keys/rotate"), order.document())
        .await?;
    let rotation: KeyRotation = response.json()?;
    let id = Some(rotation.id.clone()).filter(|id| !id.is_empty());
    let id = id.ok_or(ClientError::Incomplete { field: "id" })?;
    output.remark(format_args!("key {} created", Printable::plain(&id)));
    let began = Instant::now();
    let mut shown = BTreeMap::new();
    loop {
        let view: KeyRing = client.get(Target::new("/v1/keys")).await?.json()?;
        for member in live(&view) {
            let state = stage(member, &id);
            if shown.insert(member.id.clone(), state) != Some(state) && state != LACKING {
                output.remark(format_args!("{}: {state}", Printable::plain(&member.id)));
            }
        }
        match progress(&view, &id) {
            Progress::Done(used) => return report(&order, &rotation, &id, &used, &view, output),
            Progress::Missing(missing) if began.elapsed() >= limit => {
                return Err(CliError::RotationUnderWay {
                    id,
                    missing: missing.join(", "),
                    waited: limit,
                });
            }
            Progress::Missing(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reports which key all members use after a rotation to `id`.
fn report(
    order: &Order,
    rotation: &KeyRotation,
    id: &str,
    used: &str,
    view: &KeyRing,
    output: &mut Output,
) -> Result<(), CliError> {
    let users: Vec<&str> = live(view).map(|member| member.id.as_str()).collect();
    let superseded_by = (used != id).then_some(used);
    if order.format.json {
        let mut done = json!({ "id": id, "previous": rotation.previous, "in_use_on": users });
        if let Some(used) = superseded_by {
            done["superseded_by"] = used.into();
        }
        return output.document(done.to_string().as_bytes());
    }
    let previous = rotation.previous.as_str();
    let installed = view.keys.iter().map(|key| key.id.as_str());
    let older: Vec<&str> = installed
        .filter(|key| ![used, previous].contains(key))
        .collect();
    let (id, used) = (Printable::plain(id), Printable::plain(used));
    if superseded_by.is_some() {
        output.text(&format!(
            "key {id} was superseded by key {used} from a concurrent rotation\n"
        ))?;
    }
    output.text(&format!(
        "key {used} is in use on {}\nthe old one is still accepted; once all nodes are online: basic-agent keys retire {}\n",
        Printable::plain(&users.join(", ")),
        Printable::plain(previous),
    ))?;
    // Otherwise an operator who retires only the previous key would believe that no older key is
    // accepted.
    if !older.is_empty() {
        output.text(&format!(
            "older keys still accepted: {}\n",
            Printable::plain(&older.join(", ")),
        ))?;
    }
    Ok(())
}

const LACKING: &str = "does not have it yet";
const INSTALLED: &str = "has installed it";
const IN_USE: &str = "uses it";

fn live(view: &KeyRing) -> impl Iterator<Item = &KeyHolder> {
    view.members.iter().filter(|member| member.live)
}

/// How far the rotation to this key is.
fn progress(view: &KeyRing, id: &str) -> Progress {
    let users_of = |key: &str| live(view).all(|member| stage(member, key) == IN_USE);
    let is_known = view.keys.iter().any(|key| key.id == id);
    // Another key counts as later only if the contacted node has both and reports it as the newest.
    let later = is_known.then_some(view.newest.as_str());
    let candidates = [Some(id), later].into_iter().flatten();
    let used = candidates
        .filter(|_| live(view).next().is_some())
        .find(|key| users_of(key));
    if let Some(used) = used {
        return Progress::Done(used.to_owned());
    }
    let missing = live(view).filter(|member| stage(member, id) != IN_USE);
    Progress::Missing(missing.map(|member| member.id.clone()).collect())
}

fn stage(member: &KeyHolder, key: &str) -> &'static str {
    if member.in_use.as_deref() == Some(key) {
        IN_USE
    } else if member.installed.iter().any(|installed| installed == key) {
        INSTALLED
    } else {
        LACKING
    }
}

#[cfg(test)]
mod tests {
    use basic_agent_types::keys::InstalledKey;

    use super::*;

    /// The response of a node that has these keys, the last being the newest, and sees these
    /// members.
    fn view(keys: &[&str], in_use: &[&str]) -> KeyRing {
        let keys_of = |id: &&str| InstalledKey {
            id: (*id).to_owned(),
            ..InstalledKey::default()
        };
        let member = |(n, key): (usize, &&str)| KeyHolder {
            id: format!("n{n}"),
            live: true,
            in_use: Some((*key).to_owned()),
            ..KeyHolder::default()
        };
        KeyRing {
            newest: keys[keys.len() - 1].to_owned(),
            keys: keys.iter().map(keys_of).collect(),
            members: in_use.iter().enumerate().map(member).collect(),
            ..KeyRing::default()
        }
    }

    fn done(key: &str) -> Progress {
        Progress::Done(key.to_owned())
    }

    #[test]
    fn a_rotation_is_complete_when_all_nodes_use_its_key_or_a_later_one() {
        let both = ["old", "ours", "later"];
        assert_eq!(
            progress(&view(&both, &["ours", "ours"]), "ours"),
            done("ours")
        );
        assert_eq!(
            progress(&view(&both, &["later", "later"]), "ours"),
            done("later")
        );
        let missing = Progress::Missing(vec!["n0".to_owned()]);
        assert_eq!(progress(&view(&both, &["later", "ours"]), "ours"), missing);
    }

    #[test]
    fn a_rotation_is_incomplete_while_all_nodes_use_an_earlier_key_or_none_knows_its_key() {
        let missing = Progress::Missing(vec!["n0".to_owned()]);
        assert_eq!(progress(&view(&["old"], &["old"]), "ours"), missing);
        let other_first = view(&["old", "other", "ours"], &["other"]);
        assert_eq!(progress(&other_first, "ours"), missing);
        assert_eq!(
            progress(&view(&["old", "ours"], &[]), "ours"),
            Progress::Missing(Vec::new())
        );
    }
}
