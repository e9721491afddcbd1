//! Creates, pauses, resumes and removes links.

use std::time::Duration;

use basic_agent_cluster::operations::Actor;
use basic_agent_config::{HostPort, PeerSecret};
use basic_agent_types::links::{LinkAdd, LinkGrant, LinkInvitation, LinkInvite, LinkStatus};
use basic_agent_types::rfc3339_of_ms;
use basic_membership::MemberState;
use basic_rows::ID_STRIDE;
use serde_json::json;
use tokio::time::timeout;

use super::record::{LINKS, Link, set};
use super::registry::Carrier;
use super::session::ADDRESSES_MAX;
use super::token::Token;
use super::{LinkError, Links, Result, grant, now, unavailable, until};

const LINKS_MAX: usize = 32;
const DAY_MS: u64 = 86_400_000;
const ADD_TIMEOUT_MS: u64 = 15_000;
const ADD_TIMEOUT_MAX_MS: u64 = 600_000;

impl Links {
    /// Creates an invitation. It replaces an unused one of the same name.
    pub async fn invite(&self, request: &LinkInvite, actor: &Actor) -> Result<LinkInvitation> {
        let (own_addresses, dial_addresses) = (
            addresses(&request.addresses)?,
            addresses(&request.dial_addresses)?,
        );
        let unused = self.named(&request.name).ok().filter(|carrier| {
            let link = &carrier.opened().link;
            link.inviter && !link.established
        });
        self.check(&request.name, &request.grant, unused.as_deref())
            .await?;
        if let Some(unused) = unused {
            self.delete(&unused).await?;
        }
        let token = Token {
            name: request.name.clone(),
            cluster: self.cluster().to_owned(),
            addresses: self.addresses(&own_addresses),
            grant: request.grant.clone(),
            expires: now() + request.expires_ms.unwrap_or(DAY_MS).min(365 * DAY_MS),
            secret: secret()?,
        };
        let id = new_id();
        let link = Link {
            name: token.name.clone(),
            grant: token.grant.clone(),
            inviter: true,
            remote: None,
            established: false,
            expires: token.expires,
            invitation: self.encrypt(&token.secret, &id).await?,
            secret: None,
            own_addresses,
            dial_addresses,
        };
        self.create(&id, &link, "link-invite", actor).await?;
        Ok(LinkInvitation {
            token: token.encode(),
            expires: rfc3339_of_ms(token.expires),
            name: token.name,
        })
    }

    /// Accepts an invitation and waits for the first connection. If that fails, no link remains.
    pub async fn add(&self, request: &LinkAdd, actor: &Actor) -> Result<LinkStatus> {
        let token = Token::decode(&request.token)?;
        if token.cluster == self.cluster() {
            let is_own = |carrier: &std::sync::Arc<Carrier>| {
                let invitation = self.decrypt(&carrier.opened().link.invitation, &carrier.id);
                invitation.is_ok_and(|secret| secret == token.secret)
            };
            return Err(LinkError::Refused(
                match self.carriers().iter().any(is_own) {
                    true => "a cluster cannot link to itself; run `link add` in the other cluster"
                        .into(),
                    false => format!(
                        "both clusters are named {}; give each its own [node] cluster",
                        token.cluster
                    ),
                },
            ));
        }
        if now() > token.expires {
            let at = rfc3339_of_ms(token.expires);
            return Err(LinkError::Refused(format!(
                "the invitation expired at {at}; create another, or correct this clock"
            )));
        }
        let name = request.name.as_ref().unwrap_or(&token.name);
        self.check(name, &token.grant, None).await?;
        let id = new_id();
        let dial = Some(&request.dial_addresses).filter(|given| !given.is_empty());
        let link = Link {
            name: name.clone(),
            grant: token.grant.clone(),
            inviter: false,
            remote: Some(token.cluster.clone()),
            established: false,
            expires: token.expires,
            invitation: self.encrypt(&token.secret, &id).await?,
            secret: Some(self.encrypt(&secret()?, &id).await?),
            own_addresses: addresses(&request.addresses)?,
            dial_addresses: addresses(dial.unwrap_or(&token.addresses))?,
        };
        self.create(&id, &link, "link-add", actor).await?;
        let carrier = self.named(name)?;
        self.decide(&carrier, |control| set(&mut control.adopt, request.adopt))
            .await?;
        let failure = || {
            let states = self.states(&id).unwrap_or_default().into_iter();
            states
                .filter_map(|(_, state)| state.failure)
                .max_by_key(|(at, _, refused)| (*refused, *at))
        };
        let is_decided =
            || self.carrier_node(&carrier).is_some() || failure().is_some_and(|failure| failure.2);
        let limit = request
            .timeout_ms
            .unwrap_or(ADD_TIMEOUT_MS)
            .min(ADD_TIMEOUT_MAX_MS);
        let _ = timeout(Duration::from_millis(limit), until(is_decided)).await;
        self.refresh()?;
        if carrier.opened().link.established {
            // The other nodes refuse writes before the command returns.
            let _ = self.fence_all(Some((&id, carrier.control().role))).await;
            return self.status_of(&carrier);
        }
        let failure = failure();
        self.delete(&carrier).await?;
        Err(match failure {
            Some((_, cause, true)) => LinkError::Refused(cause),
            Some((_, cause, false)) => unavailable(format!("the link was not added: {cause}")),
            None => unavailable("the link was not added: no connection was made in time"),
        })
    }

    /// Stops or restarts the transfer in both directions. `adopt` allows the primary's rows to replace this cluster's.
    pub async fn set_paused(
        &self,
        name: &str,
        paused: bool,
        adopt: bool,
        actor: &Actor,
    ) -> Result<LinkStatus> {
        let carrier = self.named(name)?;
        let action = if paused { "link-pause" } else { "link-resume" };
        self.parts
            .audit
            .note(action, actor, json!({"link": name, "adopt": adopt}))
            .await?;
        self.decide(&carrier, |control| {
            set(&mut control.paused, paused);
            set(&mut control.adopt, adopt);
        })
        .await?;
        self.status_of(&carrier)
    }

    /// Revokes the link's credential. The data stays, and becomes writable on a standby.
    pub async fn remove(&self, name: &str, actor: &Actor) -> Result<()> {
        let carrier = self.named(name)?;
        self.parts
            .audit
            .note("link-remove", actor, json!({"link": name}))
            .await?;
        self.delete(&carrier).await
    }

    async fn create(&self, id: &str, link: &Link, action: &str, actor: &Actor) -> Result<()> {
        let after = json!({"link": link.name, "cluster": link.remote, "grant": link.grant});
        self.parts.audit.note(action, actor, after).await?;
        self.parts.records.put(LINKS, id, link).await?;
        self.refresh()
    }

    async fn delete(&self, carrier: &Carrier) -> Result<()> {
        self.parts.records.delete(LINKS, &carrier.id).await?;
        self.refresh()
    }

    /// Whether this cluster can take a new link, in place of `replaced`.
    async fn check(&self, name: &str, grant: &LinkGrant, replaced: Option<&Carrier>) -> Result<()> {
        let refuse = |cause: String| Err(LinkError::Refused(cause));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        if !(1..=64).contains(&name.len()) || !name.chars().all(is_plain) {
            return Err(LinkError::Invalid(
                "a link's name has 1 to 64 letters, digits, '-' or '_'".into(),
            ));
        }
        grant::filter(grant)?;
        let mut others = self.carriers.lock().clone();
        replaced.and_then(|replaced| others.remove(&replaced.id));
        if others.len() >= LINKS_MAX {
            return refuse(format!(
                "the limit of {LINKS_MAX} links is reached; remove one first"
            ));
        }
        for other in others.values().map(|other| other.opened()) {
            let taken = &other.link.name;
            if taken == name {
                return refuse(format!(
                    "the link {name} already exists; to replace it, run `basic-agent link remove {name}` here first"
                ));
            }
            if grant.database && other.link.grant.database {
                return refuse(format!(
                    "the database can have only one link, and {taken} carries it"
                ));
            }
        }
        let members = self.parts.cluster.members();
        let nodes = members
            .iter()
            .filter(|member| member.state != MemberState::Removed)
            .count();
        if grant.database && (self.parts.database.is_none() || nodes > ID_STRIDE as usize / 2) {
            return refuse(format!(
                "a database link needs [database] with the per-node topology, and at most {} nodes; with \"primary\" or \"shared\", the agents have no rows to send, so use the engine's own replication, or with \"primary\" a standby site: `basic-agent init --recover PLACE --follow`",
                ID_STRIDE / 2
            ));
        }
        match self.fence_all(None).await {
            Ok(_) => Ok(()),
            Err(error) => refuse(format!(
                "every node must run an agent that supports links: {error}"
            )),
        }
    }
}

fn addresses(texts: &[String]) -> Result<Vec<String>> {
    if texts.len() > ADDRESSES_MAX {
        return Err(LinkError::Invalid(format!(
            "give at most {ADDRESSES_MAX} addresses"
        )));
    }
    let parse = |text: &String| match text.parse::<HostPort>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => Err(LinkError::Invalid(format!(
            "{text:?} is not an address; write HOST:PORT"
        ))),
    };
    texts.iter().map(parse).collect()
}

fn secret() -> Result<String> {
    Ok(PeerSecret::random()
        .map_err(unavailable)?
        .expose()
        .to_owned())
}

fn new_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}
