//! Other members that refuse writes. A clock that is ahead has its own finding.

use super::{Facts, Finding, Kind, status_command};

pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    facts
        .others_live()
        .filter(|member| member.metadata.writes_refused && !member.metadata.clock_ahead)
        .map(|member| {
            Finding::warning(Kind::WritesRefused, format!("{} refuses writes", member.id))
                .about(&member.id)
                .cause("its disk is full or failing, or another process has its node id")
                .evidence("announced by its agent")
                .next(status_command(member))
        })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::fixture::Fixture;
    use super::*;

    #[test]
    fn a_member_that_refuses_writes_is_reported() {
        let mut fixture = Fixture::healthy();
        Arc::make_mut(&mut fixture.member("n2").metadata).writes_refused = true;
        assert_eq!(fixture.only(Kind::WritesRefused).fact, "n2 refuses writes");
    }
}
