//! Findings about clock skew and its effect on replication.

use std::time::{Duration, UNIX_EPOCH};

use basic_membership::{ClockOffset, Member};
use basic_sync::storage::DatedAhead;

use super::{Facts, Finding, Kind, rfc3339};
use basic_agent_cluster::checks;
use basic_agent_cluster::clock::OwnClockAhead;

const NEXT_OWN: &str = "synchronise this machine's clock (NTP; `timedatectl` shows the state)";

/// Findings about this node's clock, other nodes' clocks, and writes with timestamps far in the
/// future.
pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let own = own_ahead(facts).or_else(|| own_off(facts));
    let is_own = own.is_some();
    let others = facts.others_live().filter(move |_| !is_own);
    let others = others.filter_map(other);
    let dated = facts.dated_ahead.iter().map(|one| dated_ahead(facts, one));
    own.into_iter().chain(others).chain(dated)
}

/// This node refuses writes because its clock is ahead.
fn own_ahead(facts: &Facts<'_>) -> Option<Finding> {
    let OwnClockAhead { ahead_ms, since } = facts.clock_ahead?;
    let fact =
        format!("this node's clock is {ahead_ms} ms ahead of most other nodes; it refuses writes");
    Some(
        Finding::error(Kind::ClockAhead, fact)
            .about(facts.own_id)
            .since(since)
            .cause("this machine's clock is not synchronised; its writes would override newer ones")
            .evidence(compared(facts))
            .next(format!("{NEXT_OWN}; writes then resume automatically")),
    )
}

/// This clock is wrong if it is far from the median of all clocks, including its own. With only two
/// nodes, there is no way to tell which is wrong.
fn own_off(facts: &Facts<'_>) -> Option<Finding> {
    let median = facts.gossip.clock_offset_median?;
    if measured(facts).count() < 2 {
        return None;
    }
    let ms = median.abs_ms();
    // Others ahead of this clock: this clock is behind.
    let (direction, cause) = match median.0 > 0 {
        true => (
            "behind",
            "this machine's clock is not synchronised; concurrent writes on other nodes override this node's",
        ),
        false => (
            "ahead of",
            "this machine's clock is not synchronised, or gossip latency is high",
        ),
    };
    let fact = format!("this node's clock is {ms} ms {direction} the other nodes");
    Some(
        checks::clock_offset(ms, fact)?
            .about(facts.own_id)
            .cause(cause)
            .evidence(compared(facts))
            .next(NEXT_OWN),
    )
}

fn other(member: &Member) -> Option<Finding> {
    let offset = member.clock_offset?;
    let mut finding = checks::peer_clock(member.id.as_str(), offset.0)?;
    // The member detects this itself and announces it.
    if member.metadata.clock_ahead && offset.0 > 0 {
        let fact = &finding.fact;
        finding = Finding::error(Kind::ClockAhead, format!("{fact}; it refuses writes"))
            .about(&member.id)
            .cause("its clock is not synchronised; its writes would override newer ones")
            .next(format!(
                "synchronise the clock on the host of {} (NTP; `timedatectl` shows the state); writes then resume automatically",
                member.id
            ));
    }
    Some(finding.evidence(format!("measured through gossip: {offset}")))
}

fn measured<'f>(facts: &'f Facts<'_>) -> impl Iterator<Item = (&'f Member, ClockOffset)> {
    let others = facts.others_live();
    others.filter_map(|member| Some((member, member.clock_offset?)))
}

fn compared(facts: &Facts<'_>) -> String {
    let each: Vec<String> = measured(facts)
        .map(|(member, offset)| format!("{}: {offset}", member.id))
        .collect();
    if each.is_empty() {
        return "no other node is reachable now; this is an earlier measurement".to_owned();
    }
    format!("clock offsets from this node: {}", each.join(", "))
}

/// Writes arrived with timestamps far ahead of this node's clock. They were applied, and win over
/// any concurrent write.
fn dated_ahead(facts: &Facts<'_>, one: &DatedAhead) -> Finding {
    let writer = writer(facts, one);
    let latest = UNIX_EPOCH.checked_add(Duration::from_millis(one.latest.millis()));
    let until = latest.map_or_else(|| "the far future".to_owned(), rfc3339);
    let (writes, key) = (one.writes, &one.key);
    let document = format!("{}/{}", key.collection(), key.name());
    let name = writer.map_or_else(
        || format!("replica {}", one.origin),
        |member| member.id.to_string(),
    );
    let finding = Finding::warning(
        Kind::DatedAhead,
        format!("{writes} writes from {name} have timestamps ahead of this node's clock, up to {until}"),
    )
    .cause(format!(
        "the clock of {name} was ahead when it accepted them, or this node's is behind"
    ))
    .evidence(format!("the latest is in {document}"))
    .next("nothing is lost, and a new write to such a document still wins; check whether a concurrent write on another node was overridden");
    match writer {
        Some(member) => finding.about(&member.id),
        None => finding,
    }
}

/// The member that made the writes. Their origin identifies a replica and one of its epochs.
fn writer<'f>(facts: &'f Facts<'_>, one: &DatedAhead) -> Option<&'f Member> {
    let replica = one.origin.replica.to_string();
    let mut members = facts.members.iter();
    members.find(|member| {
        let announced = member.metadata.replica.as_deref();
        announced.is_some_and(|origin| origin.starts_with(&replica))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basic_sync::model::{Collection, Epoch, Key, Origin, ReplicaId, Timestamp};

    use super::super::fixture::{Fixture, now};
    use super::*;

    fn offsets(n2: i64, n3: i64) -> Fixture {
        let mut fixture = Fixture::healthy();
        fixture.member("n2").clock_offset = Some(ClockOffset(n2));
        fixture.member("n3").clock_offset = Some(ClockOffset(n3));
        // Compute the median as gossip does, including this node's own clock.
        let mut clocks = [n2, n3, 0];
        clocks.sort_unstable();
        fixture.gossip.clock_offset_median = Some(ClockOffset(clocks[1]));
        fixture
    }

    #[test]
    fn a_clock_that_is_behind_is_a_warning_and_an_hour_behind_an_error() {
        assert_eq!(offsets(400, -400).findings(), []);
        let off = offsets(-700, 0).only(Kind::ClockOff);
        assert!(
            !off.is_error() && off.fact.contains("700 ms behind"),
            "{off:?}"
        );
        let hour = offsets(-3_600_000, 5).only(Kind::ClockOff);
        assert!(
            hour.is_error() && hour.node.as_deref() == Some("n2"),
            "{hour:?}"
        );
    }

    #[test]
    fn a_clock_that_is_ahead_of_most_is_an_error_since_its_node_takes_no_writes() {
        let mut fixture = offsets(5, 700);
        let mut metadata = (*fixture.member("n3").metadata).clone();
        metadata.clock_ahead = true;
        fixture.member("n3").metadata = Arc::new(metadata);
        let off = fixture.only(Kind::ClockAhead);
        assert!(
            off.is_error() && off.node.as_deref() == Some("n3"),
            "{off:?}"
        );
        assert!(off.fact.contains("700 ms ahead of"), "{off:?}");
        assert!(off.fact.contains("it refuses writes"), "{off:?}");
    }

    #[test]
    fn a_clock_ahead_of_only_this_node_blocks_no_writes() {
        let off = offsets(700, 0).only(Kind::ClockOff);
        assert!(!off.is_error() && !off.fact.contains("refuses"), "{off:?}");
    }

    #[test]
    fn the_local_clock_is_wrong_if_all_others_agree() {
        let own = offsets(3_600_000, 3_600_010).only(Kind::ClockOff);
        assert!(
            own.is_error() && own.node.as_deref() == Some("n1"),
            "{own:?}"
        );
        assert!(own.fact.contains("behind the other nodes"), "{own:?}");
    }

    #[test]
    fn writes_refused_for_a_fast_clock_are_reported_with_advice() {
        let mut fixture = offsets(-3_600_000, -3_600_010);
        fixture.clock_ahead = Some(OwnClockAhead {
            ahead_ms: 3_600_000,
            since: now(),
        });
        let own = fixture.only(Kind::ClockAhead);
        assert!(own.is_error() && own.fact.contains("refuses writes"));
        assert!(own.evidence.contains("n3: -3600010 ms"), "{own:?}");
        for id in ["n2", "n3"] {
            fixture.member(id).clock_offset = None;
        }
        let alone = fixture.only(Kind::ClockAhead);
        assert!(alone.evidence.contains("no other node"), "{alone:?}");
    }

    #[test]
    fn extreme_clock_offsets_are_reported_like_any_other() {
        for extreme in [i64::MIN, i64::MAX] {
            let fixture = offsets(extreme, extreme);
            assert!(fixture.only(Kind::ClockOff).is_error());
        }
    }

    #[test]
    fn a_future_write_is_reported_with_its_node_document_and_time() {
        let replica = ReplicaId([7; 16]);
        let mut fixture = Fixture::healthy();
        let mut metadata = (*fixture.member("n3").metadata).clone();
        metadata.replica = Some(format!("{replica}.1f"));
        fixture.member("n3").metadata = Arc::new(metadata);
        fixture.dated_ahead = vec![DatedAhead {
            origin: Origin {
                replica,
                epoch: Epoch(9),
            },
            writes: 4,
            latest: Timestamp::from_millis(1_800_003_600_000),
            key: Key::new(Collection::new("users").unwrap(), "u1").unwrap(),
        }];
        let found = fixture.only(Kind::DatedAhead);
        assert!(!found.is_error());
        assert_eq!(found.node.as_deref(), Some("n3"));
        assert!(found.fact.contains("4 writes from n3"), "{found:?}");
        assert!(found.fact.contains("2027-01-15T09:00:00"), "{found:?}");
        assert!(found.evidence.contains("users/u1"), "{found:?}");
        fixture.dated_ahead[0].origin.replica = ReplicaId([8; 16]);
        fixture.dated_ahead[0].latest = Timestamp::LAST;
        assert_eq!(fixture.only(Kind::DatedAhead).node, None);
    }
}
