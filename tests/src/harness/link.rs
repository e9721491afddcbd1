//! Links two local clusters through their APIs.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::http::Client;
use crate::harness::wait::wait_until;

/// The link's name in both clusters.
pub const NAME: &str = "dr";
/// The `[node] cluster` of the second cluster.
pub const STANDBY_CLUSTER: &str = "jobfirst-cluster-2";

const TIMEOUT: Duration = Duration::from_secs(60);

/// One cluster's end of the link.
pub struct End {
    /// The API of one of its nodes.
    pub api: SocketAddr,
    /// Where the other cluster reaches its peer ports; empty for the members' addresses.
    pub addresses: Vec<SocketAddr>,
}

impl End {
    /// An end that is reached at its members' addresses.
    pub fn direct(api: SocketAddr) -> Self {
        let addresses = Vec::new();
        Self { api, addresses }
    }

    /// Links all collections, and optionally the database, to `standby`. Waits for the initial
    /// copy.
    ///
    /// # Errors
    /// When a cluster refuses, or the link does not connect.
    pub async fn link(&self, standby: &End, database: bool) -> anyhow::Result<()> {
        let invite = json!({
            "name": NAME, "grant": {"collections": ["*"], "database": database},
            "addresses": self.addresses, "dial_addresses": standby.addresses,
        });
        let invitation = self.post("link-invitations", &invite).await?;
        let add = json!({
            "token": invitation["token"],
            "addresses": standby.addresses, "dial_addresses": self.addresses,
        });
        standby.post("links", &add).await?;
        standby.wait_for("connected").await?;
        self.wait_for("connected").await
    }

    /// The link's status; `None` if this cluster has no such link.
    ///
    /// # Errors
    /// When the agent does not respond.
    pub async fn status(&self) -> anyhow::Result<Option<Value>> {
        let url = format!("http://{}/v1/links/{NAME}", self.api);
        let response = Client::with_timeout(Duration::from_secs(2))
            .get(&url)
            .await?;
        Ok(response.status.is_success().then(|| response.json()))
    }

    /// Waits until this end reports the link in `state`.
    ///
    /// # Errors
    /// After a minute, with the last status.
    pub async fn wait_for(&self, state: &str) -> anyhow::Result<()> {
        let reached = || async {
            let status = self.status().await?.unwrap_or_default();
            anyhow::ensure!(status["state"] == state, "{status}");
            Ok(())
        };
        Ok(wait_until(format!("the link to be {state}"), TIMEOUT, reached).await?)
    }

    /// Calls `pause`, `resume`, `promote` or `verify`, and returns the response.
    ///
    /// # Errors
    /// When the agent refuses or does not respond.
    pub async fn act(&self, action: &str) -> anyhow::Result<Value> {
        self.post(&format!("links/{NAME}/{action}"), &json!({}))
            .await
    }

    async fn post(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let url = format!("http://{}/v1/{path}", self.api);
        let response = Client::with_timeout(TIMEOUT).post_json(&url, body).await?;
        let status = response.status;
        anyhow::ensure!(
            status.is_success(),
            "{url} returned {status}: {}",
            response.text()
        );
        Ok(response.json())
    }
}
