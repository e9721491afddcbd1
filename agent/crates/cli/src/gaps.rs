//! What a command could not find out, although its main request has succeeded.
//!
//! A section that is missing from a report reads as "nothing is wrong", so the command names each one.

use serde::de::DeserializeOwned;

use crate::client::{Client, ClientError, Target};
use crate::output::{Output, shown};

/// The subjects of the requests that have failed.
#[derive(Default)]
pub(super) struct Gaps {
    failed: Vec<(&'static str, ClientError)>,
    /// The caller's account or token may not read these.
    denied: Vec<&'static str>,
}

impl Gaps {
    /// The response to a GET request. `subject` says what is unknown without it.
    pub(super) async fn get<T: DeserializeOwned>(
        &mut self,
        client: &Client,
        path: &'static str,
        subject: &'static str,
    ) -> Option<T> {
        let response = client.get(Target::new(path)).await;
        self.note(subject, response.and_then(|response| response.json()))
    }

    /// The value of `result`. Its error is kept for [`Gaps::report`].
    pub(super) fn note<T>(
        &mut self,
        subject: &'static str,
        result: Result<T, ClientError>,
    ) -> Option<T> {
        match result {
            Ok(value) => return Some(value),
            Err(ClientError::Refused { refusal })
                if matches!(refusal.status().as_u16(), 401 | 403) =>
            {
                self.denied.push(subject);
            }
            Err(error) => self.failed.push((subject, error)),
        }
        None
    }

    /// Writes the gaps to standard error.
    pub(super) fn report(self, output: &mut Output) {
        for (subject, error) in self.failed {
            let error = shown(&error.to_string());
            output.remark(format_args!("warning: cannot read {subject}: {error}"));
        }
        if !self.denied.is_empty() {
            output.remark(format_args!(
                "not shown, because this account or token lacks the permission: {}",
                self.denied.join("; ")
            ));
        }
    }
}
