//! The keys of every `[collections.NAME]`.

use std::time::Duration;

use basic_sync::model::VALUE_BYTES_MAX;
use basic_sync::model::document::Merge;
use bytesize::ByteSize;

use crate::collection;
use crate::family::Family;
use crate::key::{Initial, Key, KeyId};

/// The placeholder for any collection's table.
const TABLE: &str = "collections.NAME";

/// Ten years as [`humantime`] counts them.
const TTL_MAX: Duration = Duration::from_secs(315_576_000);

/// The tables of the collections. Without one the defaults hold.
pub(crate) static COLLECTIONS: Family = Family {
    name: "collections",
    keys: &[
        &COLLECTION_MERGE,
        &COLLECTION_DOCUMENT_MAX,
        &COLLECTION_TTL,
        &COLLECTION_HISTORY,
        &COLLECTION_HISTORY_AGE,
    ],
    tables_max: 1000,
    check_name: |name| Ok(collection::check_name(name)?),
    example: "users",
    doc: "Per-collection policy, in a table named after the collection. Quote a name that contains a dot: \
          [collections.\"a.b\"].",
};

pub(crate) static COLLECTION_MERGE: Key<Merge> = Key::new(
    KeyId {
        table: TABLE,
        name: "merge",
    },
    Initial::Default("lww"),
    "How concurrent writes to a document merge: lww (last writer wins), fields (last writer wins per \
     field), counter (increments are summed) or set (elements are added and removed individually). Must \
     be the same on every node.",
);

pub(crate) static COLLECTION_DOCUMENT_MAX: Key<ByteSize> = Key::new(
    KeyId {
        table: TABLE,
        name: "document_max",
    },
    Initial::Default("1MiB"),
    "Maximum document size, excluding CRDT metadata such as a counter's per-node totals.",
)
.within(ByteSize::kib(1), ByteSize::b(VALUE_BYTES_MAX as u64));

pub(crate) static COLLECTION_TTL: Key<Duration> = Key::new(
    KeyId {
        table: TABLE,
        name: "ttl",
    },
    Initial::Unset { example: "30days" },
    "Default time to live, from a put or from the patch that creates a document. If unset, documents do not expire.",
)
.within(Duration::from_secs(1), TTL_MAX);

pub(crate) static COLLECTION_HISTORY: Key<u16> = Key::new(
    KeyId {
        table: TABLE,
        name: "history",
    },
    Initial::Default("0"),
    "Number of older versions of a document that each node retains, among those it has applied; at most 16MiB per document.",
)
.within(0, 1000);

pub(crate) static COLLECTION_HISTORY_AGE: Key<Duration> = Key::new(
    KeyId {
        table: TABLE,
        name: "history_age",
    },
    Initial::Unset { example: "30days" },
    "How long older versions are retained. If unset, until newer versions displace them.",
)
.within(Duration::from_secs(1), TTL_MAX);
