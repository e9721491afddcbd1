//! Workers on a replica in memory, and a receiver that holds each request until the test responds to it.
//!
//! All workers share the replica, so they behave like nodes without replication lag.

mod dead_letters;
mod handover;
mod mapping;
mod ordering;
mod unconfirmed;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::post;
use basic_agent_cluster::records::{Batch, Records};
use basic_agent_cluster::testing::replica;
use basic_agent_config::{Config, Sources};
use basic_sync::model::document::Action;
use basic_sync::model::{Collection, Key};
use basic_sync::net::Handle;
use basic_sync::protocol::Operation;
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::request::Renderer;
use super::source::Source;
use super::store::{JOBS, Job, Store, TASKS, Work};
use super::target::Target;
use super::{Sink, now, worker};

/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);
const TOMBSTONE_AGE: Duration = Duration::from_secs(86_400);

/// The collection `users`, and the receiver of the sink `crm`.
struct World {
    replica: Handle,
    records: Records,
    url: String,
    calls: mpsc::UnboundedReceiver<Call>,
}

/// A request that waits for its response.
struct Call {
    event: Value,
    response: oneshot::Sender<StatusCode>,
}

/// A running worker.
struct Owner {
    stop: oneshot::Sender<()>,
    worker: JoinHandle<()>,
}

impl World {
    async fn new() -> Self {
        let (sender, calls) = mpsc::unbounded_channel();
        let receive = async move |body: Bytes| {
            let (response, status) = oneshot::channel();
            let event = serde_json::from_slice(&body).unwrap();
            let _ = sender.send(Call { event, response });
            match status.await {
                Ok(status) => status,
                Err(_) => std::future::pending().await,
            }
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, Router::new().fallback(post(receive))).into_future());
        let replica = replica();
        let (records, signalling) = Records::new(replica.clone());
        tokio::spawn(signalling);
        Self {
            replica,
            records,
            url,
            calls,
        }
    }

    /// Makes `node` an owner. `settings` are further lines of `[sinks.crm]`.
    fn start(&self, node: &str, settings: &str) -> Owner {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!(
            "[sinks.crm]\nurl = '{}'\nsource = 'collection:users'\nretry_interval = '10ms'\ntimeout = '60s'\n{settings}",
            self.url
        );
        std::fs::write(&file, text).unwrap();
        let sources = Sources {
            file: Some(file.path().to_owned()),
            ..Sources::default()
        };
        let settings = Arc::new(Config::load(&sources).unwrap().config.sinks["crm"].clone());
        let renderer = Renderer::new(settings.clone(), "c".to_owned()).unwrap();
        let store = self.store();
        let sink = Sink {
            source: Source::new(&self.replica, None, settings.clone()).unwrap(),
            target: Target::new(settings.clone(), renderer.base.clone(), &store, None).unwrap(),
            renderer,
            store,
            settings,
        };
        sink.resume(node).unwrap();
        let (stop, stopped) = oneshot::channel();
        let worker = tokio::spawn(worker::run(sink, TOMBSTONE_AGE, stopped));
        Owner { stop, worker }
    }

    fn store(&self) -> Store {
        Store::new(&self.replica, &self.records, "crm")
    }

    async fn put(&self, key: &str, row: Value) {
        self.write(key, Action::Put(row.to_string().into())).await;
    }

    async fn write(&self, key: &str, action: Action) {
        let key = Key::new(Collection::new("users").unwrap(), key).unwrap();
        let batch = Batch::default().document(Operation::new(key, action));
        self.records.write(batch).await.unwrap();
    }

    /// Stores a submitted task for the user `a`. Tasks are ordered by `id`.
    async fn submit(&self, id: &str, due: u64) {
        let record = json!({
            "task": { "task_id": id, "target_service": "crm", "data_type": "user", "data": { "id": "a" } },
            "fingerprint": "", "key": "a", "mode": "realtime", "accepted": now(), "attempts": 0,
            "target": { "status": "waiting" }, "closed": false,
        });
        let job = Job {
            due: Some(due),
            ..Job::new(Work::Task(id.to_owned()))
        };
        let store = self.store();
        store.put(TASKS, id, &record);
        store.put(JOBS, &format!("{}-{id}", Job::subject("user", "a")), &job);
        store.flush().await.unwrap();
    }

    async fn backfill(&self) {
        let store = self.store();
        store.request_backfill();
        store.flush().await.unwrap();
    }

    /// The next request, which must be of this kind and for this key.
    async fn expect(&mut self, kind: &str, key: &str) -> Call {
        let call = timeout(TIMEOUT, self.calls.recv()).await;
        let call = call
            .unwrap_or_else(|_| panic!("{key} was not {kind}"))
            .unwrap();
        assert_eq!(call.event["type"], format!("user.{kind}"), "{}", call.event);
        assert_eq!(call.event["subject"], key, "{}", call.event);
        call
    }

    /// Accepts the next request, and returns its CloudEvent.
    async fn accept(&mut self, kind: &str, key: &str) -> Value {
        self.expect(kind, key).await.respond(200)
    }

    /// Asserts that nothing else is due: a new row is the next to be sent.
    async fn assert_idle(&mut self) {
        self.put("last", json!({ "role": "user" })).await;
        self.accept("created", "last").await;
    }

    /// Waits until the saved state meets a condition.
    async fn wait(&self, what: &str, condition: impl Fn(&Store) -> bool) {
        let met = async {
            while !condition(&self.store()) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, met).await.expect(what);
    }

    async fn wait_delivered(&self, count: u64) {
        let what = format!("{count} deliveries are counted");
        self.wait(&what, |store| {
            store.total_counts().unwrap().success == count
        })
        .await;
    }

    async fn wait_no_jobs(&self) {
        self.wait("all jobs are done", |store| {
            store.jobs().unwrap().is_empty()
        })
        .await;
    }
}

impl Call {
    /// Returns the request's CloudEvent.
    fn respond(self, status: u16) -> Value {
        self.response
            .send(StatusCode::from_u16(status).unwrap())
            .unwrap();
        self.event
    }
}

impl Owner {
    /// Stops because another node has become the owner.
    async fn hand_over(self) {
        self.stop.send(()).unwrap();
        self.worker.await.unwrap();
    }

    /// Stops because the settings have changed.
    async fn stop(self) {
        drop(self.stop);
        self.worker.await.unwrap();
    }
}
