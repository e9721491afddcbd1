//! Other members that refuse writes. A clock that is ahead has its own finding.

use super::{Code, Facts, Finding, ask_its_agent};

pub(super) fn findings(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    facts
        .others_live()
        .filter(|member| member.metadata.writes_refused && !member.metadata.clock_ahead)
        .map(|member| {
            Finding::warning(Code::WritesRefused, format!("{} refuses writes", member.id))
                .about(&member.id)
                .cause("its disk is full or failing, or another process has its node id")
                .evidence("announced by its agent")
                .next(ask_its_agent(member))
        })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::scene::Scene;
    use super::*;

    #[test]
    fn a_member_that_refuses_writes_is_reported() {
        let mut scene = Scene::healthy();
        Arc::make_mut(&mut scene.member("n2").metadata).writes_refused = true;
        assert_eq!(scene.only(Code::WritesRefused).fact, "n2 refuses writes");
    }
}
