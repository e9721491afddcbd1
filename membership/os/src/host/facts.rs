//! Facts about the host, and the snapshot that holds them.
//!
//! A *fact* is the answer to one question, such as a unit's property or a directory's entries. It is a value or
//! [`Unknown`]. "There is no such file" is a value; a failed read is not.
//!
//! Every observer goes through [`observe`]. While [`Snapshot::record`] runs, each question is put to the host once, so
//! all decisions rest on the same answers. While [`Snapshot::replay`] runs, the host is not asked at all. Either way
//! the snapshot lists the unknown facts. Code that goes on without one therefore cannot hide it from the code that acts on
//! the result.
//!
//! A snapshot belongs to the thread that takes it. Without one, every question goes to the host.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::{fmt, io};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tracing::debug;

pub type Fact<T> = Result<T, Unknown>;

/// A fact that could not be observed.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
)]
#[error("{subject} cannot be examined: {cause}")]
pub struct Unknown {
    /// A path, a unit or an account. It holds no secret.
    pub subject: String,
    pub cause: String,
    /// This user may not look, so another attempt would not help.
    pub is_denied: bool,
}

/// The facts that some work has used, by their questions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Snapshot {
    known: BTreeMap<String, Box<RawValue>>,
    unknown: BTreeMap<String, Unknown>,
}

/// What a snapshot is taken for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Purpose {
    /// A plan that may be carried out. The snapshot holds secrets.
    Plan,
    /// A file for somebody else. Secrets are removed before the work sees a fact, so no later question can hold one.
    Report,
    /// A look by the running agent. The many facts about files are not kept, which spares its memory.
    Inspection,
}

struct Session {
    snapshot: Snapshot,
    /// `None` in a replay.
    purpose: Option<Purpose>,
    /// An observer is at work. What it asks on its way is not kept, unless it is unknown.
    is_observing: bool,
}

thread_local! {
    static SESSION: RefCell<Option<Session>> = const { RefCell::new(None) };
}

impl Unknown {
    pub fn new(subject: impl fmt::Display, error: &io::Error) -> Self {
        Self {
            subject: subject.to_string(),
            cause: error.to_string(),
            is_denied: error.kind() == io::ErrorKind::PermissionDenied,
        }
    }
}

impl From<Unknown> for io::Error {
    fn from(unknown: Unknown) -> Self {
        let kind = if unknown.is_denied {
            io::ErrorKind::PermissionDenied
        } else {
            io::ErrorKind::Other
        };
        Self::new(kind, unknown.cause)
    }
}

impl Snapshot {
    /// Runs `work`, and returns the facts that it has used.
    pub fn record<T>(purpose: Purpose, work: impl FnOnce() -> T) -> (T, Self) {
        Self::default().serve(Some(purpose), work)
    }

    /// Runs `work` on these facts. Any other is unknown.
    pub fn replay<T>(self, work: impl FnOnce() -> T) -> (T, Self) {
        self.serve(None, work)
    }

    /// One for each subject and cause.
    pub fn unknown(&self) -> Vec<Unknown> {
        let mut all = Vec::from_iter(self.unknown.values().cloned());
        all.sort();
        all.dedup();
        all
    }

    /// The questions that have a value. Each begins with a word for its kind.
    pub fn questions(&self) -> impl Iterator<Item = &str> {
        self.known.keys().map(String::as_str)
    }

    /// Makes a fact unknown in a replay.
    pub fn without(mut self, question: &str) -> Self {
        self.known.remove(question);
        self
    }

    fn serve<T>(self, purpose: Option<Purpose>, work: impl FnOnce() -> T) -> (T, Self) {
        /// A thread of a pool must not keep the facts of work that has panicked.
        struct Restore(Option<Session>);
        impl Drop for Restore {
            fn drop(&mut self) {
                SESSION.set(self.0.take());
            }
        }

        let session = Session {
            snapshot: self,
            purpose,
            is_observing: false,
        };
        let _restore = Restore(SESSION.replace(Some(session)));
        let outcome = work();
        (outcome, SESSION.take().expect("it was set above").snapshot)
    }

    fn answer<T: DeserializeOwned>(&self, question: &str) -> Option<Fact<T>> {
        match self.known.get(question) {
            Some(value) => serde_json::from_str(value.get()).ok().map(Ok),
            None => self.unknown.get(question).cloned().map(Err),
        }
    }
}

/// Answers a question from the snapshot, or else with `look`. The question must name all that the answer depends on.
pub fn observe<T: Serialize + DeserializeOwned>(
    question: impl fmt::Display,
    look: impl FnOnce() -> Fact<T>,
) -> Fact<T> {
    observe_secret(question, look, |value| value)
}

/// Like [`observe`], for an answer that may hold secrets. `redact` removes them for a report.
pub fn observe_secret<T: Serialize + DeserializeOwned>(
    question: impl fmt::Display,
    look: impl FnOnce() -> Fact<T>,
    redact: impl FnOnce(T) -> T,
) -> Fact<T> {
    let Some(purpose) =
        with_session(|session| (!session.is_observing).then_some(session.purpose)).flatten()
    else {
        return noted(question, look());
    };
    let question = question.to_string();
    if let Some(answer) = with_session(|session| session.snapshot.answer(&question)).flatten() {
        return answer;
    }
    with_session(|session| session.is_observing = true);
    let fact = match purpose {
        Some(Purpose::Report) => look().map(redact),
        Some(_) => look(),
        None => Err(Unknown::new(
            &question,
            &io::Error::other("it is not in the snapshot"),
        )),
    };
    with_session(|session| session.is_observing = false);
    // JSON cannot hold a path that is not UTF-8. Such a fact is observed again, and is unknown in a replay.
    if let Some(value) = fact
        .as_ref()
        .ok()
        .and_then(|answer| to_raw_value(answer).ok())
    {
        with_session(|session| session.snapshot.known.insert(question.clone(), value));
    }
    noted(question, fact)
}

/// Like [`observe`], for one of the thousands of facts that a walk through a tree has.
pub(crate) fn observe_detail<T: Serialize + DeserializeOwned>(
    question: impl fmt::Display,
    look: impl FnOnce() -> Fact<T>,
) -> Fact<T> {
    if with_session(|session| session.purpose).flatten() == Some(Purpose::Inspection) {
        return noted(question, look());
    }
    observe(question, look)
}

fn noted<T>(question: impl fmt::Display, fact: Fact<T>) -> Fact<T> {
    fact.inspect_err(|unknown| {
        debug!(unknown.subject, unknown.cause, "a fact is unknown");
        with_session(|session| {
            // What an observer asks on its way may hold a secret that its answer lacks.
            let key = if session.is_observing {
                unknown.to_string()
            } else {
                question.to_string()
            };
            session.snapshot.unknown.insert(key, unknown.clone());
        });
    })
}

fn with_session<T>(work: impl FnOnce(&mut Session) -> T) -> Option<T> {
    SESSION.with_borrow_mut(|session| session.as_mut().map(work))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure() -> Fact<u32> {
        Err(Unknown::new(
            "shop.service",
            &io::ErrorKind::TimedOut.into(),
        ))
    }

    #[test]
    fn a_question_is_put_once_and_never_in_a_replay() {
        let ask = |answer: u32| observe("number", || Ok(answer));
        let (answers, snapshot) = Snapshot::record(Purpose::Plan, || [ask(1), ask(2)]);
        assert_eq!(answers, [Ok(1), Ok(1)]);
        assert_eq!(ask(3), Ok(3));
        assert_eq!(snapshot.clone().replay(|| ask(4)).0, Ok(1));

        let (answer, snapshot) = snapshot.without("number").replay(|| ask(5));
        assert_eq!(snapshot.unknown(), [answer.unwrap_err()]);
    }

    #[test]
    fn an_unknown_fact_is_listed_even_if_its_user_ignores_it() {
        let ignoring = || observe("outer", || Ok(observe("inner", failure).unwrap_or(0)));
        let (answer, snapshot) = Snapshot::record(Purpose::Inspection, ignoring);
        assert_eq!(answer, Ok(0));
        assert_eq!(snapshot.unknown(), [failure().unwrap_err()]);
    }

    #[test]
    fn only_the_work_for_a_report_gets_redacted_facts() {
        let ask = || observe_secret("pin", || Ok(1234), |_| 0);
        assert_eq!(Snapshot::record(Purpose::Plan, ask).0, Ok(1234));
        let (answer, snapshot) = Snapshot::record(Purpose::Report, ask);
        assert_eq!(answer, Ok(0));
        assert!(!serde_json::to_string(&snapshot).unwrap().contains("1234"));
    }
}
