//! Findings about the data disk: stalls, write failures, free space and corruption.

use basic_sync::net::DiskFailure;

use super::{Facts, Finding, Kind};
use basic_agent_cluster::checks;

/// Reports only the first of a stall, a write failure and low space, plus any corruption. A stalled
/// disk gives no other information, and one that refused a write for lack of space is full whatever
/// it reports.
pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let found = stuck(facts)
        .or_else(|| failed(facts))
        .or_else(|| checks::disk_space(facts.disk?, &facts.config.node.data_dir));
    found.into_iter().chain(corrupt(facts))
}

fn corrupt(facts: &Facts<'_>) -> Option<Finding> {
    let place = facts.config.node.data_dir.display();
    let (evidence, next) = match (facts.corruption.table, facts.corruption.documents) {
        (None, 0) => return None,
        (None, count) => (
            format!("documents that failed their checksum and are withheld: {count}"),
            "start a peer that has all of this node's writes, and the documents are replaced automatically; if there is none, restore a backup into an empty data directory",
        ),
        (Some(table), _) => (
            format!("a key or the replication state in table {table:?} failed its checksum"),
            "stop this agent, move the data directory away and start it again to bootstrap from its peers; writes that only this node had are lost",
        ),
    };
    Some(
        Finding::error(
            Kind::StoreCorrupt,
            format!("the store in {place} is corrupt"),
        )
        .cause("the disk or the memory is failing, or another program changed the file")
        .evidence(evidence)
        .next(next),
    )
}

fn stuck(facts: &Facts<'_>) -> Option<Finding> {
    let waited = facts.store.stuck?;
    let place = facts.config.node.data_dir.display();
    Some(
        Finding::error(
            Kind::DiskStuck,
            format!("the disk under {place} is not responding: this node refuses local and replicated writes"),
        )
        .cause("the drive or its controller is failing, a network file system is unavailable, or a volume is throttled; reads of data in memory continue")
        .evidence(format!("a write has been waiting for {waited:.1?}"))
        .next("write on another node meanwhile, and check the disk (`dmesg`, `iostat -x 1`). The node recovers automatically once the disk responds; otherwise restart this agent on another disk"),
    )
}

fn failed(facts: &Facts<'_>) -> Option<Finding> {
    let DiskFailure {
        full,
        reason,
        since,
        last,
    } = facts.store.failure.as_ref()?;
    let place = facts.config.node.data_dir.display();
    let ago = facts.now.duration_since(*last).unwrap_or_default();
    let free_space = facts
        .disk
        .map_or_else(String::new, |space| format!("; {space}"));
    let finding = if *full {
        Finding::error(
            Kind::DiskFull,
            format!("the disk under {place} is full: this node refuses local and replicated writes"),
        )
        .cause("there is no free space, or a quota is exhausted; acknowledged writes are safe, and reads continue")
        .next(format!(
            "free up space on the disk of {place}; writes resume immediately, without a restart"
        ))
    } else {
        Finding::error(
            Kind::DiskFailed,
            format!("the last write to the disk under {place} failed"),
        )
        .cause("the drive or its controller is failing; acknowledged writes are safe, and each new write tries the disk again")
        .next("check the disk (`dmesg`); if this recurs, move the data directory to another disk")
    };
    let evidence = format!("the last write that failed was {ago:.1?} ago: {reason}{free_space}");
    Some(finding.since(*since).evidence(evidence))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::fixture::{Fixture, now};
    use super::*;
    use basic_agent_cluster::os::resources::DiskSpace;

    #[test]
    fn low_disk_space_is_a_warning_before_it_is_an_error() {
        let fixture = |free| Fixture {
            disk: Some(DiskSpace {
                free,
                total: 100 << 30,
            }),
            ..Fixture::healthy()
        };
        let warning = fixture(200 << 20).only(Kind::DiskNearlyFull);
        assert!(
            !warning.is_error() && warning.fact.contains("200.0 MiB"),
            "{warning:?}"
        );
        assert!(fixture(1 << 20).only(Kind::DiskNearlyFull).is_error());
        let unknown = Fixture {
            disk: None,
            ..Fixture::healthy()
        };
        assert_eq!(unknown.findings(), []);
    }

    #[test]
    fn corruption_that_no_peer_can_repair_has_another_next_step() {
        let mut fixture = Fixture::healthy();
        fixture.corruption.documents = 2;
        assert!(
            fixture
                .only(Kind::StoreCorrupt)
                .next
                .contains("start a peer")
        );
        fixture.corruption.table = Some(basic_sync::storage::Table::Meta);
        assert!(fixture.only(Kind::StoreCorrupt).next.contains("bootstrap"));
    }

    /// A store whose last write failed two seconds ago.
    fn failing(full: bool) -> Fixture {
        let mut fixture = Fixture::healthy();
        fixture.store.failure = Some(DiskFailure {
            full,
            reason: "as the system said".to_owned(),
            since: now() - Duration::from_secs(60),
            last: now() - Duration::from_secs(2),
        });
        fixture
    }

    #[test]
    fn a_write_refused_for_lack_of_space_is_reported_with_the_free_space() {
        let mut fixture = failing(true);
        // The file system reports free space, as when a quota is exhausted.
        let full = fixture.only(Kind::DiskFull);
        assert!(full.is_error() && full.since.is_some(), "{full:?}");
        for part in ["2.0s ago", "as the system said", "50.0 GiB of 100.0 GiB"] {
            assert!(full.evidence.contains(part), "{part}: {full:?}");
        }
        fixture.disk = Some(DiskSpace {
            free: 0,
            total: 100 << 30,
        });
        fixture.only(Kind::DiskFull);
    }

    #[test]
    fn a_failing_disk_is_distinguished_from_a_full_one() {
        let failed = failing(false).only(Kind::DiskFailed);
        assert!(failed.evidence.contains("as the system said"), "{failed:?}");
    }

    #[test]
    fn a_stuck_disk_is_reported_before_its_earlier_findings() {
        let mut fixture = failing(true);
        fixture.store.stuck = Some(Duration::from_millis(6200));
        let stuck = fixture.only(Kind::DiskStuck);
        assert!(
            stuck.is_error() && stuck.evidence.contains("6.2s"),
            "{stuck:?}"
        );
    }
}
