//! Upgrade from 0.2.0: the CLI may ask a running agent of that release, whose status has no `app.waiting`.

use basic_membership::metadata::sentence;

/// The meaning of `app.reason` in a status.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AppReason<'a> {
    /// Requests for the app must wait, as on a standby and after a launch.
    pub is_waiting: bool,
    /// The reason in words, without the part that `is_waiting` stands for.
    pub text: &'a str,
}

impl<'a> AppReason<'a> {
    pub fn parse(reason: &'a str) -> Self {
        let (hold, text) = sentence::parse(reason);
        Self {
            is_waiting: hold.is_some(),
            text,
        }
    }
}
