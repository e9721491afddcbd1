//! Checks the peer clock offsets measured by the running agent.

use std::cmp::Reverse;

use super::Subject;
use super::report::Check;
use basic_agent_cluster::checks;
use basic_agent_types::members::Member;

const NAME: &str = "clocks";

/// Judges the largest offset.
pub(super) fn examine(subject: &Subject) -> Check {
    match subject.own_agent() {
        Some(running) => evaluate(&running.members, &running.status.own_id),
        None => Check::unknown(NAME, "unknown: only a running agent measures clock offsets"),
    }
}

fn evaluate(members: &[Member], own: &str) -> Check {
    let others = members
        .iter()
        .filter(|member| member.id != own && member.live != Some(false));
    let mut offsets: Vec<(&str, i64)> = others
        .filter_map(|member| Some((member.id.as_str(), member.clock_offset_ms?)))
        .collect();
    offsets.sort_by_key(|(_, offset)| Reverse(offset.unsigned_abs()));
    let Some((id, offset)) = offsets.first() else {
        return Check::ok(NAME, "there is no other member to compare with");
    };
    let Some(finding) = checks::peer_clock(id, *offset) else {
        let count = offsets.len();
        let magnitude = offset.unsigned_abs();
        return Check::ok(
            NAME,
            format!("{count} compared, {magnitude} ms apart at most"),
        );
    };
    let check = Check::of_finding(NAME, &finding);
    offsets.iter().fold(check, |check, (id, offset)| {
        check.seen(format!("{id}: {offset:+} ms"))
    })
}

#[cfg(test)]
mod tests {
    use super::super::report::Verdict;
    use super::*;

    #[test]
    fn the_largest_clock_offset_decides_the_verdict() {
        let member = |id: &str, live, clock_offset_ms| Member {
            id: id.to_owned(),
            live: Some(live),
            clock_offset_ms,
            ..Member::default()
        };
        let evaluate = |offset| {
            let members = [
                member("n1", true, Some(9_000_000)),
                member("n2", true, Some(3)),
                member("n3", true, offset),
                member("n4", false, Some(9_000_000)),
            ];
            evaluate(&members, "n1")
        };
        assert_eq!(evaluate(Some(-20)).verdict, Verdict::Ok);
        assert_eq!(evaluate(None).verdict, Verdict::Ok);
        let warning = evaluate(Some(-501));
        assert_eq!(warning.verdict, Verdict::Warning);
        assert!(warning.fact.contains("n3 is 501 ms behind"), "{warning:?}");
        assert_eq!(evaluate(Some(3_600_000)).verdict, Verdict::Failure);
        assert_eq!(evaluate(Some(i64::MIN)).verdict, Verdict::Failure);
    }
}
