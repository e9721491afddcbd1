//! Whether clients or a source have sent anything to this node's server. The probe slows down while they have not.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct Activity {
    is_noted: AtomicBool,
    noted: Notify,
}

impl Activity {
    /// It is cheap enough for every packet.
    pub(crate) fn note(&self) {
        if !self.is_noted.load(Relaxed) {
            self.is_noted.store(true, Relaxed);
            self.noted.notify_waiters();
        }
    }

    /// Whether there has been any since the last call.
    pub(crate) fn take(&self) -> bool {
        self.is_noted.swap(false, Relaxed)
    }

    /// Waits until [`Activity::take`] would return true.
    pub(crate) async fn resumed(&self) {
        let noted = self.noted.notified();
        if !self.is_noted.load(Relaxed) {
            noted.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn activity_before_or_during_a_wait_ends_it_until_it_is_taken() {
        let activity = Activity::default();
        let mut waiting = pin!(activity.resumed());
        assert!(waiting.as_mut().now_or_never().is_none());
        activity.note();
        assert!(waiting.now_or_never().is_some());
        assert!(activity.resumed().now_or_never().is_some());
        assert!(activity.take() && !activity.take());
        assert!(activity.resumed().now_or_never().is_none());
    }
}
