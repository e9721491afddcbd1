//! A replica's activity counters.

use std::ops::Add;

/// Defines [`Counters`] from one list, so that a new entry appears in the API, the metrics and
/// sums. Each entry's doc comment is also its help text at run time.
macro_rules! counters {
    ($($(#[doc = $text:literal])+ $name:ident,)+) => {
        /// A replica's counters since it was opened.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct Counters {
            $($(#[doc = $text])+ pub $name: u64,)+
        }

        impl Counters {
            /// The name, help text and value of each counter. The names are stable, because the API
            /// and the metrics use them.
            pub fn list(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
                [$((stringify!($name), concat!($($text),+).trim_ascii_start(), self.$name)),+]
                    .into_iter()
            }
        }

        impl Add for Counters {
            type Output = Self;

            fn add(self, other: Self) -> Self {
                Self { $($name: self.$name + other.$name,)+ }
            }
        }
    };
}

counters! {
    /// Operations written by clients.
    written,
    /// Remote changes applied.
    taken_in,
    /// Remote changes that a newer version had already superseded.
    superseded,
    /// Remote changes received more than once.
    repeated,
    /// Pulls started.
    pulls_begun,
    /// Pulls completed.
    pulls_completed,
    /// Pulls cancelled.
    pulls_abandoned,
    /// Pulls of peers served to completion.
    pulls_served,
    /// Pulls of peers refused.
    pulls_refused,
    /// Remote changes applied with a timestamp too far ahead for this replica's clock to adopt.
    dated_ahead,
    /// Changes with a timestamp far ahead whose writer is no longer on record, because its
    /// timestamps have passed.
    dates_come,
    /// Document expiries reported to this replica's watchers.
    expired,
    /// Epochs started: one with the first write of each run.
    epochs_begun,
    /// Snapshots installed.
    snapshots_taken,
    /// Snapshots served to completion.
    snapshots_served,
    /// Documents whose tombstones were garbage-collected.
    collected,
    /// Expired documents that this replica deleted permanently.
    buried,
    /// Replicas that this one fenced.
    fencings,
    /// How often this replica found itself fenced, and continued under a new id.
    fenced,
    /// Writes quarantined.
    exported,
    /// Pushes and pulls ignored because their sender is not trusted.
    untrusted,
    /// Remote changes forwarded along the tree.
    forwarded,
    /// Links made lazy because they delivered a duplicate push.
    pruned,
    /// Links made eager because a write did not arrive, or another link went down.
    grafted,
    /// Roll calls, which find the holders of writes beyond the neighbours.
    roll_calls,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_listed_by_its_name_with_its_whole_text_and_added_up() {
        let one = Counters {
            written: 3,
            dated_ahead: 4,
            ..Counters::default()
        };
        let sum = one + one;
        let reported: Vec<_> = sum.list().filter(|(_, _, count)| *count > 0).collect();
        let ahead = "Remote changes applied with a timestamp too far ahead for this replica's clock to \
                     adopt.";
        assert_eq!(
            reported,
            [
                ("written", "Operations written by clients.", 6),
                ("dated_ahead", ahead, 8),
            ]
        );
    }
}
