//! Records on a replica in memory.

use std::time::Duration;

use futures_util::FutureExt as _;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::*;
use crate::testing::*;

/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_record_round_trips_until_it_is_deleted() {
    let records = records();
    assert_eq!(
        records.get::<Value>(System::Members, "n1/drain").unwrap(),
        None
    );
    let document = json!({ "why": "a new disk" });
    records
        .put(System::Members, "n1/drain", &document)
        .await
        .unwrap();
    let found = records.get::<Value>(System::Members, "n1/drain").unwrap();
    assert_eq!(found, Some(document.clone()));
    assert_eq!(
        records.all::<Value>(System::Members).unwrap(),
        [("n1/drain".to_owned(), document)]
    );
    assert_eq!(records.all::<Value>(System::Audit).unwrap(), []);
    assert!(records.delete(System::Members, "n1/drain").await.unwrap());
    assert!(!records.delete(System::Members, "n1/drain").await.unwrap());
    assert_eq!(records.all::<Value>(System::Members).unwrap(), []);
}

#[tokio::test]
async fn a_collection_of_many_pages_is_read_whole_and_in_order() {
    let records = records();
    let count = 2 * PAGE + 1;
    for chunk in (0..count).collect::<Vec<_>>().chunks(200) {
        let mut batch = Batch::default();
        for number in chunk {
            batch = batch
                .put(System::Audit, &format!("{number:06}"), number)
                .unwrap();
        }
        records.write(batch).await.unwrap();
    }
    let numbers: Vec<usize> = records
        .all(System::Audit)
        .unwrap()
        .into_iter()
        .map(|(_, n)| n)
        .collect();
    assert_eq!(numbers, (0..count).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_batch_is_atomic() {
    let records = records();
    let batch = Batch::default().put(System::Members, "a", &1).unwrap();
    let batch = batch.delete(System::Members, "missing").unwrap();
    let refused = records.write(batch).await;
    assert!(matches!(
        refused,
        Err(RecordError::Write(WriteError::Refused(
            WriteRefused::NotFound(_)
        )))
    ));
    assert_eq!(records.all::<u32>(System::Members).unwrap(), []);
    records.write(Batch::default()).await.unwrap();
}

#[tokio::test]
async fn an_unreadable_record_is_skipped_in_a_list_and_an_error_by_key() {
    let records = records();
    records.put(System::Members, "bad", &"text").await.unwrap();
    records.put(System::Members, "good", &7).await.unwrap();
    assert_eq!(
        records.all::<u32>(System::Members).unwrap(),
        [("good".to_owned(), 7)]
    );
    let error = records.get::<u32>(System::Members, "bad").unwrap_err();
    assert!(error.to_string().contains("agent.members/bad"), "{error}");
    assert!(records.put(System::Members, "a\0b", &1).await.is_err());
}

#[tokio::test]
async fn a_change_wakes_the_watchers_of_its_collection() {
    let records = records();
    let mut members = records.changes(System::Members);
    let mut audit = records.changes(System::Audit);
    // The first signal says that watching has begun.
    timeout(TIMEOUT, members.changed()).await.unwrap();
    timeout(TIMEOUT, audit.changed()).await.unwrap();
    records.put(System::Members, "n1/drain", &1).await.unwrap();
    timeout(TIMEOUT, members.changed()).await.unwrap();
    assert!(audit.changed().now_or_never().is_none());
    records.delete(System::Members, "n1/drain").await.unwrap();
    timeout(TIMEOUT, members.changed()).await.unwrap();
}

#[test]
fn every_collection_is_reserved_and_found_by_its_name() {
    for system in System::ALL {
        assert!(system.name().starts_with(RESERVED_PREFIX));
        assert_eq!(System::named(system.name()), Some(system));
        assert!(Table::from(system).key("k").is_ok());
    }
    assert_eq!(System::named("users"), None);
}

#[tokio::test]
async fn updates_deliver_all_records_first_and_then_only_new_ones() {
    let records = crate::testing::records();
    records.put(System::Audit, "b", &1).await.unwrap();
    let mut updates = records.updates(System::Audit);
    assert_eq!(updates.next::<u8>().await.unwrap(), [("b".to_owned(), 1)]);
    records.delete(System::Audit, "b").await.unwrap();
    records.put(System::Audit, "a", &2).await.unwrap();
    let mut written = Vec::new();
    while written.is_empty() {
        written = updates.next::<u8>().await.unwrap();
    }
    assert_eq!(written, [("a".to_owned(), 2)]);
}
