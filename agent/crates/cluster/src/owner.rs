//! Which agent runs a cluster-wide job: rendezvous hashing, without a coordinator.
//!
//! Agents with the same view agree. During a partition each side has an owner, so a job must tolerate repeats.

use basic_membership::{Member, MemberState};

/// The owner of `job` among the `candidates` that are present. Those that have caught up are preferred.
pub fn of<'a>(job: &str, candidates: impl IntoIterator<Item = &'a Member>) -> Option<&'a Member> {
    candidates
        .into_iter()
        .filter(|member| member.is_present())
        .max_by_key(|member| {
            let serving = matches!(member.state, MemberState::Active | MemberState::Suspect);
            (serving, score(&[job, member.id.as_str()]))
        })
}

/// The rendezvous score of a list of names. Agents of all versions must compute the same.
///
/// Each name ends with a zero byte, which no name contains, so different lists never give the same input.
pub fn score(parts: &[&str]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(part.as_bytes()).update(&[0]);
    }
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rendezvous_scores_match_those_of_released_agents() {
        assert_eq!(
            hex::encode(score(&["alerts", "n1"])),
            "2dba385059ddb1713a250507d38a4c38359b3b02062f92eba12c0d650c62c3e4"
        );
    }
}
