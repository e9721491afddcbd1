//! Decides whether a host becomes the one plain server. No IO.
//!
//! A wrong guess either starts a second site or leaves none, so whatever is not certain is left to the operator.

use super::Role;
use crate::error::{Result, refuse};

/// What is known about a node's place in its cluster.
#[derive(Clone, Debug, PartialEq)]
pub enum Standing {
    /// It was removed, or is a standby site, a replaced site or a rehearsal.
    Retired,
    /// The cluster has no other node.
    Alone,
    Writer,
    /// The named node is the writer, or no node is and each serves by itself.
    Follower(Option<String>),
    /// The text says why.
    Unknown(String),
}

/// `wanted` is what the operator has said with `--as`, and `lose_writes` stands for that flag.
pub fn decide(standing: &Standing, wanted: Option<Role>, lose_writes: bool) -> Result<Role> {
    match (standing, wanted) {
        (Standing::Follower(Some(writer)), Some(Role::Writer)) => Err(refuse(
            format!("{writer} is the writer, so this host would be a second site"),
            "first make this node the writer with `basic-agent handover`",
        )),
        (Standing::Unknown(cause), Some(Role::Writer)) if !lose_writes => Err(refuse(
            format!("this host may lack acknowledged writes. That is unknown, because {cause}"),
            "start the agents, and repeat the command without --as. Or stop the agents of all other hosts for good and add --lose-writes, which gives up what only they have",
        )),
        (_, Some(role)) => Ok(role),
        (Standing::Alone | Standing::Writer, None) => Ok(Role::Writer),
        (Standing::Retired | Standing::Follower(_), None) => Ok(Role::Standby),
        (Standing::Unknown(cause), None) => Err(refuse(
            format!("it is unknown whether this host has the newest data, because {cause}"),
            "start the agents, and repeat the command. Or give --as standby, which starts no site here. Or stop the agents of all other hosts for good and give --as writer --lose-writes, which loses what only they have",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_certain_writer_or_the_operator_starts_the_site() {
        let follower = Standing::Follower(Some("n2".to_owned()));
        let unknown = Standing::Unknown(String::new());
        let role = |standing: &Standing, wanted| decide(standing, wanted, false).ok();
        for standing in [Standing::Alone, Standing::Writer] {
            assert_eq!(role(&standing, None), Some(Role::Writer));
        }
        for standing in [&Standing::Retired, &Standing::Follower(None), &follower] {
            assert_eq!(role(standing, None), Some(Role::Standby));
        }
        assert_eq!(role(&unknown, None), None);
        assert_eq!(role(&follower, Some(Role::Writer)), None);
    }

    #[test]
    fn a_host_that_may_lack_writes_becomes_the_server_only_with_consent() {
        let unknown = Standing::Unknown(String::new());
        assert!(decide(&unknown, Some(Role::Writer), false).is_err());
        assert!(decide(&unknown, None, true).is_err());
        assert_eq!(
            decide(&unknown, Some(Role::Writer), true).unwrap(),
            Role::Writer
        );
        assert_eq!(
            decide(&unknown, Some(Role::Standby), false).unwrap(),
            Role::Standby
        );
    }
}
