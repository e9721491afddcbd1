//! The lines of `status` about the site's addresses and the tests of the standbys.

use std::time::SystemTime;

use basic_agent_api_types::public::{AddressList, AddressStatus, Proof, ProofList};

use crate::client::{Client, Target};
use crate::output::shown;
use crate::time::age_of;

/// An older agent lacks both routes, and then there are no lines.
pub(super) async fn lines(client: &Client) -> String {
    let addresses = client.get(Target::new("/v1/addresses")).await.ok();
    let addresses = addresses.and_then(|it| describe_addresses(&it.json().ok()?));
    let proofs = client.get(Target::new("/v1/writer/proofs")).await.ok();
    let proofs = proofs.and_then(|it| describe_proofs(&it.json().ok()?, SystemTime::now()));
    let line =
        |(name, text): (&str, Option<String>)| Some(format!("{name:<12} {}\n", shown(&text?)));
    [("addresses", addresses), ("failover", proofs)]
        .into_iter()
        .filter_map(line)
        .collect()
}

fn describe_addresses(list: &AddressList) -> Option<String> {
    let (everywhere, only_here): (Vec<_>, Vec<_>) =
        list.items.iter().partition(|it| it.on_every_node);
    let named = |ports: Vec<&AddressStatus>| {
        let named = ports
            .iter()
            .map(|it| format!("port {} ({})", it.port, it.owner));
        Some(Vec::from_iter(named).join(", ")).filter(|it| !it.is_empty())
    };
    let parts = [
        named(everywhere).map(|it| format!("on every node: {it}")),
        named(only_here).map(|it| format!("only while this host is the writer: {it}")),
    ];
    Some(Vec::from_iter(parts.into_iter().flatten()).join("; ")).filter(|it| !it.is_empty())
}

fn describe_proofs(list: &ProofList, now: SystemTime) -> Option<String> {
    let writer = list.writer.as_ref()?;
    let standbys = Vec::from_iter(list.items.iter().filter(|it| it.node != *writer));
    let describe = |proof: &&Proof| {
        let node = &proof.node;
        match proof
            .at
            .as_ref()
            .map(|it| age_of(it, now).unwrap_or_else(|| "a moment".to_owned()))
        {
            None => format!("{node} was never proven"),
            Some(age) if proof.causes.is_empty() => format!("{node} was proven {age} ago"),
            Some(age) => format!("{node} has failed its test {age} ago"),
        }
    };
    let mut parts = Vec::from_iter(standbys.iter().map(describe));
    if standbys.iter().any(|it| it.at.is_none()) {
        parts.push("`basic-agent handover --test` tries each standby".to_owned());
    }
    Some(parts.join("; ")).filter(|it| !it.is_empty())
}
