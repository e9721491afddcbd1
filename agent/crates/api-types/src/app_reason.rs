//! Why an app does not serve.
//!
//! Gossip and the released `AppHealth` carry the reason as one text, and neither can gain a field. This module is the
//! only one that writes and reads the beginnings of that text, which earlier releases compare too.

use std::fmt;

use crate::autopilot::{BEING_UPDATED, NOT_SERVING, SERVICE_FAILS};

/// How a health check describes a status from 400 to 499.
const CLIENT_ERROR: &str = "answered with status 4";

/// The text for [`Cause::Restart`].
pub const RESTARTING: &str = "restarting";

/// The meaning of an app's reason.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AppReason<'a> {
    /// Requests for the app must wait, as on a standby and after a launch.
    pub is_waiting: bool,
    pub cause: Cause,
    /// The reason in words, without the part that `is_waiting` stands for.
    pub text: &'a str,
}

/// What keeps an app from serving.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Cause {
    /// A deployment has taken it out of rotation.
    Update,
    /// Its agent is replacing its processes.
    Restart,
    /// One of its services fails.
    Service,
    /// The server at its address does not know the path of the health check.
    ClientError,
    Other,
}

impl<'a> AppReason<'a> {
    pub fn parse(reason: &'a str) -> Self {
        let waiting = reason.strip_prefix(NOT_SERVING);
        let text = waiting.unwrap_or(reason);
        let cause = match waiting {
            Some(_) if text.starts_with(BEING_UPDATED) => Cause::Update,
            Some(RESTARTING) => Cause::Restart,
            _ if text.starts_with(SERVICE_FAILS) => Cause::Service,
            None if text.starts_with(CLIENT_ERROR) => Cause::ClientError,
            _ => Cause::Other,
        };
        Self {
            is_waiting: waiting.is_some(),
            cause,
            text,
        }
    }

    /// The reason, if it makes requests wait.
    pub fn waiting(reason: Option<&'a str>) -> Option<Self> {
        reason.map(Self::parse).filter(|it| it.is_waiting)
    }
}

/// The reason of an app whose requests wait because of `text`.
pub fn waiting(text: &str) -> String {
    format!("{NOT_SERVING}{text}")
}

/// The text for [`Cause::Update`].
pub fn update(version: &str) -> String {
    format!("{BEING_UPDATED}{version}")
}

/// The text for [`Cause::Service`].
pub fn service(name: &str, cause: impl fmt::Display) -> String {
    format!("{SERVICE_FAILS}{name} fails: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_means_what_it_was_written_as_whatever_it_quotes() {
        let meaning = |reason: &str| {
            let parsed = AppReason::parse(reason);
            (parsed.is_waiting, parsed.cause)
        };
        assert_eq!(meaning(&waiting(&update("v2"))), (true, Cause::Update));
        assert_eq!(
            meaning(&waiting(&service("mail", "exited"))),
            (true, Cause::Service)
        );
        assert_eq!(
            meaning(&service("mail", update("v2"))),
            (false, Cause::Service)
        );
        assert_eq!(
            meaning("exited: not serving: being updated to v2"),
            (false, Cause::Other)
        );
        assert_eq!(
            meaning("answered with status 404"),
            (false, Cause::ClientError)
        );
    }
}
