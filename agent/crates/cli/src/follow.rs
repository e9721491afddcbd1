//! Follows an event stream and resumes it after a disconnect.

use std::num::NonZeroU64;
use std::ops::ControlFlow;
use std::time::Duration;

use basic_agent_cluster::outbound::retry::RetryPolicy;
use tokio::time::sleep;

use basic_agent_config::Printable;

use super::CliError;
use super::client::{Client, Event, Target};
use super::output::Output;

const RECONNECT: RetryPolicy =
    RetryPolicy::unlimited(Duration::from_millis(200), Duration::from_secs(5));

/// Passes each event after `cursor` to `take`, once and in order. After `count` events, prints the
/// cursor to resume from. `target` builds the request for a cursor.
///
/// # Errors
/// An error from `take`, or one that reconnecting would not fix. An agent that was never reachable
/// is an error; one that disconnects later is expected to return.
pub(super) async fn follow(
    client: &Client,
    output: &mut Output,
    cursor: Option<String>,
    count: Option<NonZeroU64>,
    target: impl Fn(Option<&str>) -> Target,
    take: impl FnMut(&Event, &mut Output) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut progress = Progress {
        cursor,
        count,
        is_connected: false,
        events: 0,
    };
    progress.follow(client, output, target, take).await?;
    if let Some(cursor) = &progress.cursor {
        let cursor = Printable::plain(cursor);
        output.remark(format_args!("to resume: --from {cursor}"));
    }
    Ok(())
}

/// How far a stream was followed.
struct Progress {
    /// The id to resume after, or the starting position.
    cursor: Option<String>,
    /// The number of events after which to stop.
    count: Option<NonZeroU64>,
    is_connected: bool,
    events: u64,
}

impl Progress {
    async fn follow(
        &mut self,
        client: &Client,
        output: &mut Output,
        target: impl Fn(Option<&str>) -> Target,
        mut take: impl FnMut(&Event, &mut Output) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let mut retry = 0;
        loop {
            let before = self.events;
            let target = target(self.cursor.as_deref());
            match self.connection(client, output, target, &mut take).await {
                Ok(ControlFlow::Break(())) => return Ok(()),
                Ok(ControlFlow::Continue(())) => {
                    output.remark("the agent closed the stream; reconnecting");
                }
                Err(CliError::Client(error)) if self.is_connected && error.is_passing() => {
                    output.remark(format_args!("{error}; reconnecting"));
                }
                Err(error) => return Err(error),
            }
            if self.events > before {
                retry = 0;
            }
            retry += 1;
            sleep(RECONNECT.backoff(retry)).await;
        }
    }

    /// Reads one connection's events until it closes or the count is reached.
    async fn connection(
        &mut self,
        client: &Client,
        output: &mut Output,
        target: Target,
        take: &mut impl FnMut(&Event, &mut Output) -> Result<(), CliError>,
    ) -> Result<ControlFlow<()>, CliError> {
        // Send the last event id only when resuming. The initial position is part of the target.
        let last_id = self.cursor.as_deref().filter(|_| self.is_connected);
        let mut events = client.events(target, last_id).await?;
        self.is_connected = true;
        loop {
            let next = events.next().await;
            let event = match next {
                Ok(Some(event)) => event,
                Ok(None) | Err(_) => {
                    // An id sent without an event is also a valid resume point.
                    self.move_to(events.last_id());
                    return next
                        .map(|_| ControlFlow::Continue(()))
                        .map_err(CliError::from);
                }
            };
            take(&event, output)?;
            self.move_to(event.id.as_deref());
            self.events += u64::from(!event.ends_snapshot());
            if self.count.is_some_and(|count| self.events >= count.get()) {
                return Ok(ControlFlow::Break(()));
            }
        }
    }

    fn move_to(&mut self, id: Option<&str>) {
        if let Some(id) = id {
            self.cursor = Some(id.to_owned());
        }
    }
}
