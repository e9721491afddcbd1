//! The way from a long operation to the operator who waits for it.

/// Shows messages and progress. A failure to show them does not fail the operation.
pub trait Console {
    /// Shows one line.
    fn remark(&mut self, text: &str);

    /// Shows the progress in bytes.
    fn progress(&mut self, verb: &str, bytes: u64, of: Option<u64>);

    /// Shows the progress through a collection's documents.
    fn count(&mut self, verb: &str, collection: &str, documents: u64);

    /// Erases the progress.
    fn end_progress(&mut self);
}

/// For an operation that no operator watches.
pub struct Unwatched;

impl Console for Unwatched {
    fn remark(&mut self, _: &str) {}

    fn progress(&mut self, _: &str, _: u64, _: Option<u64>) {}

    fn count(&mut self, _: &str, _: &str, _: u64) {}

    fn end_progress(&mut self) {}
}
