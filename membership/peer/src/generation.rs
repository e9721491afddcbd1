//! Closes peer connections when a key is retired.
//!
//! A connection is authenticated only when it opens, so a peer with only a retired key would otherwise stay
//! connected. Each connection therefore belongs to a key generation. Retiring a key ends the generation and closes
//! its connections, and peers with another key reconnect immediately. Installing or activating a key closes
//! nothing.

use std::fmt;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::watch;

/// A period during which no key was retired. Clones refer to the same generation.
#[derive(Clone)]
pub(super) struct Generation {
    over: Arc<watch::Sender<bool>>,
}

/// Completes when a generation ends. May be polled again afterwards.
pub(super) struct Ended {
    over: watch::Receiver<bool>,
    changed: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

impl Generation {
    pub(super) fn begin() -> Generation {
        Generation {
            over: Arc::new(watch::Sender::new(false)),
        }
    }

    pub(super) fn end(&self) {
        self.over.send_replace(true);
    }

    pub(super) fn ended(&self) -> Ended {
        let over = self.over.subscribe();
        let mut watched = over.clone();
        let changed = Box::pin(async move {
            // A generation whose handles were all dropped can never end.
            if watched.wait_for(|over| *over).await.is_err() {
                pending::<()>().await;
            }
        });
        Ended { over, changed }
    }
}

impl Ended {
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if *self.over.borrow() {
            return Poll::Ready(());
        }
        self.changed.as_mut().poll(cx)
    }
}

impl fmt::Debug for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Generation")
            .field(&*self.over.borrow())
            .finish()
    }
}
