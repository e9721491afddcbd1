//! The lines of `status` about the site's addresses, the stores that stay on one host, and the tests of the standbys.

use std::time::SystemTime;

use basic_agent_types::public::{AddressList, AddressStatus, Proof, ProofList, StoreStatus};

use crate::client::{Client, Target};
use crate::gaps::Gaps;
use crate::output::{Output, shown};
use crate::time::age_of;

pub(super) async fn lines(client: &Client, gaps: &mut Gaps) -> String {
    let list: Option<AddressList> = gaps
        .get(client, "/v1/addresses", "the site's addresses and stores")
        .await;
    let list = list.unwrap_or_default();
    let stores = list.stores.iter();
    let stores = stores.map(|store| ("store", Some(describe_store(store))));
    let proofs: Option<ProofList> = gaps
        .get(client, "/v1/writer/proofs", "the tests of the standbys")
        .await;
    let proofs = proofs.and_then(|proofs| describe_proofs(&proofs, SystemTime::now()));
    let line =
        |(name, text): (&str, Option<String>)| Some(format!("{name:<12} {}\n", shown(&text?)));
    [("addresses", describe_addresses(&list))]
        .into_iter()
        .chain(stores)
        .chain([("failover", proofs)])
        .filter_map(line)
        .collect()
}

/// The stores that stay on one host, for a warning. A failure is a warning itself.
pub(super) async fn stores(client: &Client, output: &mut Output) -> Vec<StoreStatus> {
    let response = client.get(Target::new("/v1/addresses")).await;
    match response.and_then(|it| it.json::<AddressList>()) {
        Ok(list) => list.stores,
        Err(error) => {
            output.remark(format_args!(
                "warning: cannot tell whether a store stays on one host: {error}"
            ));
            Vec::new()
        }
    }
}

/// What the loss of the keeping host would cost.
pub(super) fn loss_of(name: &str, node: &str) -> String {
    format!(
        "only {node} has the store {name}, and it is in no backup. Without that host, the requests that need it fail, and its data is gone"
    )
}

fn describe_store(store: &StoreStatus) -> String {
    let addresses = store.addresses.join(", ");
    let state = if store.silent_on.is_empty() {
        format!("It responds at {addresses} on every node")
    } else {
        let nodes = store.silent_on.join(", ");
        format!("It does not respond at {addresses} on {nodes}")
    };
    format!("{}. {state}", loss_of(&store.name, &store.node))
}

fn describe_addresses(list: &AddressList) -> Option<String> {
    let (responding, silent): (Vec<_>, Vec<_>) =
        list.items.iter().partition(|it| it.silent_on.is_empty());
    let (everywhere, only_here): (Vec<_>, Vec<_>) =
        responding.into_iter().partition(|it| it.on_every_node);
    let silent = silent.into_iter().map(|it| {
        let nodes = it.silent_on.join(", ");
        format!("not responding on {nodes}: port {} ({})", it.port, it.owner)
    });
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
    Some(Vec::from_iter(parts.into_iter().flatten().chain(silent)).join("; "))
        .filter(|it| !it.is_empty())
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

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_what_responds_everywhere_is_said_to_be_on_every_node() {
        let list: AddressList = from_value(json!({
            "items": [
                {"port": 80, "owner": "nginx", "on_every_node": true},
                {"port": 2222, "owner": "the app", "silent_on": ["n2"]},
            ],
            "stores": [{"name": "graph", "node": "n1", "addresses": ["127.0.0.1:7687"], "silent_on": ["n2"]}],
        }))
        .unwrap();
        assert_eq!(
            describe_addresses(&list).unwrap(),
            "on every node: port 80 (nginx); not responding on n2: port 2222 (the app)"
        );
        let store = describe_store(&list.stores[0]);
        assert!(store.starts_with("only n1 has the store graph"), "{store}");
        assert!(
            store.ends_with("does not respond at 127.0.0.1:7687 on n2"),
            "{store}"
        );
    }
}
