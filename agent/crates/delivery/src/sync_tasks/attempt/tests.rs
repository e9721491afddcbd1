//! An attempt's writes, and how their failures are classified.

use basic_sync::model::Collection;

use super::*;
use crate::sync_tasks::table::tests::record;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::testing::records;

fn document() -> Key {
    Key::new(Collection::new("users").unwrap(), "u1").unwrap()
}

async fn commit(
    records: &Records,
    record: &Record,
    revision: Revision,
) -> Result<Revision, RecordError> {
    let batch = batch("t", &document(), "{}".into(), record, revision)?;
    Ok(records.commit(batch).await?[0])
}

#[tokio::test]
async fn a_committed_document_is_detected_and_not_written_twice() {
    let records = records();
    let stored = Batch::default()
        .put(System::Tasks, "t", &record(1, 0, &["n2"]))
        .unwrap();
    let stored = stored.put_text(System::TaskData, "t", "{}".into()).unwrap();
    records.write(stored).await.unwrap();
    let (mut kept, before) = records.find::<Record>(System::Tasks, "t").unwrap().unwrap();
    assert_eq!(written_as(&kept, &before), None);

    kept.told.written_at = Some("now".to_owned());
    let written = commit(&records, &kept, before).await.unwrap();
    let (found, revision) = records.find::<Record>(System::Tasks, "t").unwrap().unwrap();
    assert_eq!(written_as(&found, &revision), Some(written));
    assert_eq!(records.text(System::TaskData, "t").unwrap(), None);
    let again = commit(&records, &kept, before).await.unwrap_err();
    assert!(matches!(failed(&again), Outcome::Deferred(_)), "{again}");

    // A rewritten record contains the version, and its sequence number no longer follows the
    // document's.
    kept.told.version = Some(written.to_string());
    records.put(System::Tasks, "t", &kept).await.unwrap();
    let (found, revision) = records.find::<Record>(System::Tasks, "t").unwrap().unwrap();
    assert_eq!(written_as(&found, &revision), Some(written));
}

#[test]
fn only_a_permanent_write_error_fails_a_task() {
    let refused = |refused| failed(&RecordError::Write(WriteError::Refused(refused)));
    let lasting = |outcome| matches!(outcome, Outcome::Ended(Err((Failure::Lasting, _))));
    assert!(lasting(refused(WriteRefused::Unfit(
        "a counter".to_owned()
    ))));
    assert!(lasting(refused(WriteRefused::DocumentTooLarge {
        bytes: 2,
        most: 1
    })));
    assert!(!lasting(refused(WriteRefused::DiskFull)));
    assert!(!lasting(failed(&RecordError::Write(WriteError::HeldBack(
        "its clock".into()
    )))));
    let unknown = RecordError::Write(WriteError::Unanswered(Duration::from_secs(5)));
    assert!(is_outcome_unknown(&unknown) && !lasting(failed(&unknown)));
    assert!(!is_outcome_unknown(&RecordError::Write(
        WriteError::Stopped
    )));
}
