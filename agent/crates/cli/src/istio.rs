//! `members --format istio`: the serving nodes as a ServiceEntry with one WorkloadEntry each.

use std::time::Duration;

use basic_agent_config::HostPort;
use basic_agent_types::members::{Member, Members};
use clap::{Args, value_parser};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::CliError;
use crate::client::{Client, Target};
use crate::output::Output;

/// Selects the workloads, and everything for `kubectl apply --prune`.
const LABEL: &str = "basic-agent/service";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The flags of `members` that export it.
#[derive(Debug, Args)]
pub(super) struct Istio {
    /// Print the serving nodes as a Kubernetes List, in JSON.
    #[arg(long, value_parser = ["istio"], conflicts_with_all = ["node", "state"])]
    pub(super) format: Option<String>,
    /// Keep running, and print the List on one line whenever it changes.
    #[arg(long, requires = "format")]
    watch: bool,
    /// The name under which the mesh reaches the cluster.
    #[arg(long, default_value = "app.basic-agent.internal", requires = "format")]
    host: String,
    /// The port of every node's proxy.
    #[arg(long, default_value_t = 9402, value_parser = value_parser!(u16).range(1..), requires = "format")]
    port: u16,
    /// List the apps instead of the proxies. Do not use this with a replicated database.
    #[arg(long, requires = "format", conflicts_with = "port")]
    direct: bool,
}

impl Istio {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let (mut printed, mut failing) = (Value::Null, false);
        loop {
            match client.get(Target::new("/v1/members")).await {
                Err(error) if !printed.is_null() && error.is_passing() => {
                    if !std::mem::replace(&mut failing, true) {
                        output.remark(format!("{error}; retrying"));
                    }
                }
                response => {
                    let list = self.list(&response?.json()?);
                    if !self.watch {
                        return output.text(&format!("{list:#}\n"));
                    } else if list != printed {
                        output.text(&format!("{list}\n"))?;
                    }
                    (printed, failing) = (list, false);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn list(&self, members: &Members) -> Value {
        let service = dns_label(&self.host.replace('.', "-"));
        let labels = json!({ LABEL: service });
        let resource = |kind, name: &str, spec: Value| {
            let metadata = json!({ "name": name, "labels": labels });
            json!({ "apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": metadata, "spec": spec })
        };
        let spec = json!({
            "hosts": [self.host],
            "location": "MESH_INTERNAL",
            "resolution": "STATIC",
            "ports": [{ "number": 80, "name": "http", "protocol": "HTTP" }],
            "workloadSelector": { "labels": labels },
        });
        let mut items = vec![resource("ServiceEntry", &service, spec)];
        items.extend(members.members.iter().filter(|member| is_serving(member)).filter_map(|member| {
            let address = if self.direct { &member.addresses.app } else { &member.addresses.peer };
            let address = address.as_ref()?.parse::<HostPort>().ok()?.socket_address()?;
            let port = if self.direct { address.port() } else { self.port };
            let spec = json!({ "address": address.ip(), "ports": { "http": port }, "weight": member.weight, "labels": labels });
            Some(resource("WorkloadEntry", &dns_label(&format!("{service}-{}", member.id)), spec))
        }));
        json!({ "apiVersion": "v1", "kind": "List", "items": items })
    }
}

fn is_serving(member: &Member) -> bool {
    matches!(member.state.as_str(), "active" | "suspect")
        && member.app.healthy == Some(true)
        && member.weight > 0
}

/// An RFC 1123 label. An invalid name gets a hash suffix, so that `db_1` and `DB-1` stay distinct.
fn dns_label(name: &str) -> String {
    let mut label = name
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    label.truncate(54);
    if label.trim_matches('-') == name {
        return label;
    }
    format!("{label}-{}", &blake3::hash(name.as_bytes()).to_hex()[..8])
        .trim_start_matches('-')
        .to_owned()
}
