//! The sources of an error. Each message describes only its own level, so a report needs the whole chain.

use std::error::Error;
use std::iter;

/// An error with its causes, on one line.
pub fn with_causes(error: &dyn Error) -> String {
    let messages = Vec::from_iter(chain(error).map(ToString::to_string));
    messages.join(": ")
}

/// The message of the innermost cause.
pub fn root_cause(error: &dyn Error) -> String {
    chain(error).last().unwrap_or(error).to_string()
}

/// The error itself, and then each of its causes.
fn chain(error: &dyn Error) -> impl Iterator<Item = &dyn Error> {
    iter::successors(Some(error), |&error| error.source())
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot save")]
    struct Outer(#[source] io::Error);

    #[test]
    fn the_causes_follow_the_error() {
        let error = Outer(io::Error::other("disk full"));
        assert_eq!(with_causes(&error), "cannot save: disk full");
        assert_eq!(root_cause(&error), "disk full");
        assert_eq!(root_cause(&error.0), "disk full");
    }
}
