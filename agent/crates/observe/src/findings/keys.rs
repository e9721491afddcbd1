//! Findings about an unfinished key rotation.

use std::collections::BTreeSet;

use basic_membership::transport::keyring::KEYS_MAX;
use basic_membership::{KeyId, Member};

use super::{Facts, Finding, Kind};

/// Live members that differ in their installed or active keys.
pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let live: Vec<&Member> = facts.members.iter().filter(|member| member.live).collect();
    // A member that announces no keys runs another version. While there is only one key, no
    // rotation waits for it.
    let is_waited_for = live.iter().any(|member| member.metadata.keys.len() > 1);
    let members: Vec<&Member> = live
        .into_iter()
        .filter(|member| is_waited_for || !member.metadata.keys.is_empty())
        .collect();
    let rings: BTreeSet<(Option<KeyId>, BTreeSet<KeyId>)> =
        members.iter().map(|member| ring(member)).collect();
    (rings.len() > 1).then(|| unfinished(&members)).into_iter()
}

fn unfinished(members: &[&Member]) -> Finding {
    let each: Vec<String> = members
        .iter()
        .map(|member| {
            let keys: Vec<String> = member
                .metadata
                .keys
                .iter()
                .map(ToString::to_string)
                .collect();
            let keys = match keys.as_slice() {
                [] => "none announced".to_owned(),
                keys => keys.join(", "),
            };
            format!("{}: {keys}", member.id)
        })
        .collect();
    let finding = Finding::warning(
        Kind::KeysDiffer,
        "not all members have the same keys: a rotation is not finished",
    )
    .evidence(format!(
        "active key, then installed keys: {}",
        each.join("; ")
    ));
    let full = named(members, |member| member.metadata.keys.len() >= KEYS_MAX);
    let silent = named(members, |member| member.metadata.keys.is_empty());
    if !full.is_empty() {
        return finding
            .cause(format!("{full} cannot install another key: limit of {KEYS_MAX} keys reached"))
            .next("retire an unused key with basic-agent keys retire ID, and the rotation continues; basic-agent keys list shows each node's keys");
    }
    if !silent.is_empty() {
        return finding
            .cause(format!("{silent} announces no key, which blocks the rotation; it may run a different agent version"))
            .next(format!("install the same version on {silent} as on the other nodes, or remove it with basic-agent remove"));
    }
    let idle = idle(members);
    if !idle.is_empty() {
        return finding
            .cause(format!("all members use the same key, but some still have {idle}: a rotation is in progress, or a node joined after one"))
            .next(format!("the rotation continues automatically if there is a newer key; if {idle} is no longer needed: basic-agent keys retire {idle}"));
    }
    finding
        .cause("a rotation or retirement is in progress, or a member cannot install the new key")
        .next("basic-agent keys list shows each node's keys; the change completes automatically once all members are reachable")
}

/// The keys that only some members have and none uses.
fn idle(members: &[&Member]) -> String {
    let used: BTreeSet<_> = members.iter().map(|member| ring(member).0).collect();
    let installed = members.iter().flat_map(|member| &member.metadata.keys);
    let idle: BTreeSet<String> = installed
        .filter(|key| {
            !members
                .iter()
                .all(|member| member.metadata.keys.contains(key))
        })
        .map(ToString::to_string)
        .collect();
    match used.len() {
        1 => Vec::from_iter(idle).join(", "),
        _ => String::new(),
    }
}

fn named(members: &[&Member], which: impl Fn(&Member) -> bool) -> String {
    let members = members.iter().filter(|member| which(member));
    let names: Vec<&str> = members.map(|member| member.id.as_str()).collect();
    names.join(", ")
}

/// The key in use, and all that are installed.
fn ring(member: &Member) -> (Option<KeyId>, BTreeSet<KeyId>) {
    let keys = &member.metadata.keys;
    (keys.first().copied(), keys.iter().copied().collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::fixture::Fixture;
    use super::*;

    const OLD: &str = "00000001";
    const NEW: &str = "00000002";

    fn fixture(rings: [&[&str]; 3]) -> Fixture {
        let mut fixture = Fixture::healthy();
        for (member, keys) in fixture.members.iter_mut().zip(rings) {
            let keys = keys.iter().map(|key| key.parse().unwrap());
            Arc::make_mut(&mut member.metadata).keys = keys.collect();
        }
        fixture
    }

    #[test]
    fn a_rotation_is_unfinished_until_all_have_and_use_the_same_keys() {
        assert_eq!(fixture([&[OLD], &[OLD], &[OLD]]).findings(), []);
        assert_eq!(
            fixture([&[NEW, OLD], &[NEW, OLD], &[NEW, OLD]]).findings(),
            []
        );
        let found = fixture([&[NEW, OLD], &[NEW, OLD], &[OLD, NEW]]).only(Kind::KeysDiffer);
        assert!(
            found.evidence.contains("n3: 00000001, 00000002"),
            "{found:?}"
        );
        fixture([&[NEW, OLD], &[OLD], &[OLD]]).only(Kind::KeysDiffer);
        let joined = fixture([&[NEW, OLD], &[NEW, OLD], &[NEW]]).only(Kind::KeysDiffer);
        assert!(joined.next.ends_with("keys retire 00000001"), "{joined:?}");
        assert_eq!(
            fixture([&[NEW], &[], &[NEW]]).findings(),
            [],
            "nothing waits for it"
        );
        let found = fixture([&[OLD, NEW], &[OLD, NEW], &[]]).only(Kind::KeysDiffer);
        assert!(found.cause.contains("n3 announces no key"), "{found:?}");
        let mut away = fixture([&[NEW], &[NEW], &[OLD]]);
        away.member("n3").live = false;
        away.member("n3").state = basic_membership::MemberState::Left;
        assert_eq!(away.findings(), []);
    }
    #[test]
    fn a_member_whose_key_ring_is_full_is_named_with_the_remedy() {
        let full: Vec<String> = (1..=KEYS_MAX).map(|n| format!("{n:08x}")).collect();
        let full: Vec<&str> = full.iter().map(String::as_str).collect();
        let found = fixture([&[OLD, "000000ff"], &[OLD, "000000ff"], &full]).only(Kind::KeysDiffer);
        assert!(found.cause.contains("n3 cannot install"), "{found:?}");
        assert!(found.next.contains("keys retire"), "{found:?}");
    }
}
