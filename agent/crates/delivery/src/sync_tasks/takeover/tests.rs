//! A one-node cluster with tasks left by a removed node.

use basic_agent_types::tasks::Counts;
use basic_membership::{Directive, JoinMark};
use basic_sync::model::document::Action;
use basic_sync::protocol::Operation;
use tokio::time::timeout;

use super::*;
use crate::sync_tasks::SyncTasks;
use crate::sync_tasks::table::tests::record;
use basic_agent_cluster::instrumentation::TaskFigures as _;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::testing::{cluster, replica};
use basic_agent_config::{Config, Sources};

/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A task for all nodes, accepted by `n2`.
fn of_n2(number: u64, priority: i64) -> Record {
    let mut record = record(number, priority, &["n1", "n2"]);
    record.told.node = "n2".to_owned();
    record
}

fn document(record: &Record) -> Key {
    let collection = Collection::new(&record.told.collection).unwrap();
    Key::new(collection, &record.told.key).unwrap()
}

#[tokio::test]
async fn a_removed_nodes_tasks_are_taken_over_in_order_and_run_once() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = cluster(directory.path()).await;
    let replica = replica();
    let (records, signalling) = Records::new(replica.clone());
    tokio::spawn(signalling);
    // Two unwritten tasks, one that lacks only confirmations, and one that is finished.
    for (id, number, priority) in [("second", 8, 5), ("first", 7, 0)] {
        let batch = Batch::default().put(System::Tasks, id, &of_n2(number, priority));
        let batch = batch.unwrap().put_text(System::TaskData, id, "{}".into());
        records.write(batch.unwrap()).await.unwrap();
    }
    let mut written = of_n2(9, 0);
    written.told.written_at = Some(String::new());
    let operation = Operation::new(document(&written), Action::Put("{}".into()));
    let batch = Batch::default().document(operation);
    let batch = batch.put(System::Tasks, "written", &written).unwrap();
    let before = records.commit(batch).await.unwrap()[0];
    let mut done = of_n2(6, 0);
    done.told.status = Status::Completed;
    records.put(System::Tasks, "done", &done).await.unwrap();
    replica.refresh_status().await;

    let config = Config::load(&Sources::default()).unwrap().config;
    let opened = SyncTasks::open(&config, cluster.clone(), replica.clone(), records);
    let (tasks, running) = opened.unwrap();
    let removal = Directive {
        removed: Some(JoinMark(1)),
        ..Directive::default()
    };
    let n2: NodeId = "n2".parse().unwrap();
    cluster.set_directives([(n2.clone(), removal)].into());
    tokio::spawn(running);
    let finished = async {
        while tasks.list(Some(Status::Completed), 9).len() < 3 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, finished).await.expect("they are done");

    let listed = tasks.list(None, 9);
    let ids: Vec<&str> = listed.iter().map(|view| view.task_id.as_str()).collect();
    assert_eq!(ids, ["written", "second", "first"], "the newest first");
    for view in &listed {
        let task = &view.told;
        let nodes = (task.node.as_str(), task.taken_over_from.as_deref());
        assert_eq!(nodes, ("n1", Some("n2")));
        assert_eq!(task.targets.keys().collect::<Vec<_>>(), ["n1"]);
    }
    assert_eq!(listed[0].told.version, Some(before.to_string()));
    assert_eq!(listed[1].told.priority, 5);
    let entry = |record: &Record| replica.entry(&document(record)).unwrap();
    assert_eq!(entry(&written).unwrap().revision, before, "written again");
    assert!(entry(&of_n2(7, 0)).is_some() && entry(&done).is_none());

    // There is nothing left to take over.
    take_over(&tasks.0, &[n2].into()).await.unwrap();
    assert_eq!(tasks.counts(), Counts::default());
}
