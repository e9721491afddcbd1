//! Operators' commands. They run on any node, and reach the owner as replicated jobs.

use basic_agent_cluster::operations::Actor;
use basic_agent_types::sinks::{
    DeadLetter, DeadLetterList, DeadLetterQuery, DeadLetterSelection, SinkMode, SinkPreview,
    is_name,
};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::event::{Entry, Event, Kind, project};
use super::service_task::{self, Ending};
use super::store::{JOBS, Job, Store, TABLES};
use super::{Result, Sink, SinkError, Sinks, now, rfc3339, unknown};

impl Sinks {
    /// A page of dead letters.
    pub fn dead_letters(&self, query: &DeadLetterQuery) -> Result<DeadLetterList> {
        let (limit, mut items) = (query.limit.unwrap_or(100).clamp(1, 1000), Vec::new());
        for store in self.stores(query.target.as_deref())? {
            items.extend(
                store
                    .jobs()?
                    .into_values()
                    .filter_map(letter)
                    .filter(|letter| Some(&letter.id) > query.after.as_ref())
                    .take(limit + 1),
            );
        }
        items.sort_by(|a, b| a.id.cmp(&b.id));
        let next = (items.len() > limit).then(|| items[limit - 1].id.clone());
        items.truncate(limit);
        Ok(DeadLetterList { items, next })
    }

    /// One dead letter.
    pub fn dead_letter(&self, id: &str) -> Result<DeadLetter> {
        let job = match id.split_once('.') {
            Some((name, job)) if is_name(name) && is_name(job) => {
                self.store(name).get(JOBS, job)?
            }
            _ => None,
        };
        job.and_then(letter)
            .ok_or_else(|| SinkError::NotFound(format!("dead letter {id:?}")))
    }

    /// Has the owner try dead letters again, and returns their number.
    pub async fn retry_dead_letters(
        &self,
        selection: &DeadLetterSelection,
        actor: &Actor,
    ) -> Result<usize> {
        self.edit_letters("sink-retry", selection, actor, |store, id, job| {
            store.put(
                JOBS,
                id,
                &Job {
                    due: Some(now()),
                    ..job
                },
            );
            Ok(())
        })
        .await
    }

    /// Discards dead letters, and returns their number.
    pub async fn drop_dead_letters(
        &self,
        selection: &DeadLetterSelection,
        actor: &Actor,
    ) -> Result<usize> {
        self.edit_letters("sink-drop", selection, actor, |store, id, job| {
            store.delete(JOBS, id);
            service_task::finish(store, &job, 0, Ending::Abandoned("dropped by an operator"))
        })
        .await
    }

    /// Has the owner send every row again, with new task ids.
    pub async fn backfill(&self, name: &str, actor: &Actor) -> Result<()> {
        let store = self.open(name)?.store;
        self.parts
            .audit
            .note("sink-backfill", actor, json!({ "target": name }))
            .await?;
        store.request_backfill();
        Ok(store.flush().await?)
    }

    /// Deletes the state of a sink that is no longer configured, and returns the number of records.
    pub async fn forget(&self, name: &str, actor: &Actor) -> Result<usize> {
        if !is_name(name) {
            return Err(unknown(name));
        }
        if self.config().sinks.contains_key(name) || self.owner(name, &self.offers()?).is_some() {
            return Err(SinkError::Conflict(format!(
                "remove [sinks.{name}] from every node first"
            )));
        }
        self.parts
            .audit
            .note("sink-forget", actor, json!({ "target": name }))
            .await?;
        let (store, mut count) = (self.store(name), 0);
        for table in TABLES.into_iter().rev() {
            let mut after = None;
            while let Some(page) = store.page::<IgnoredAny>(table, "", &mut after)? {
                count += page.len();
                page.iter().for_each(|(id, _)| store.delete(table, id));
                store.flush().await?;
            }
        }
        Ok(count)
    }

    /// The request that would create a row at the receiver. Only a health check is sent.
    pub async fn preview(&self, name: &str, key: Option<&str>) -> Result<SinkPreview> {
        let sink = self.open(name)?;
        let event = sink.example(key).await?;
        let mut request = sink.renderer.single(&event).map_err(SinkError::Conflict)?;
        if sink.settings.mode == SinkMode::Batch {
            request = sink
                .renderer
                .batch(&[&event])
                .map_err(SinkError::Conflict)?;
        }
        let constants = sink
            .settings
            .headers
            .iter()
            .filter(|(_, template)| !template.contains("{{"));
        let hidden = constants
            .map(|(name, _)| name.as_str())
            .chain(sink.settings.token_file.as_ref().map(|_| "authorization"))
            .chain(
                sink.settings
                    .secret_file
                    .as_ref()
                    .map(|_| "webhook-signature"),
            );
        request
            .headers
            .extend(hidden.map(|name| (name.to_ascii_lowercase(), "***".to_owned())));
        Ok(SinkPreview {
            method: request.method.to_string(),
            url: request.url.into(),
            headers: request.headers,
            body: String::from_utf8_lossy(&request.body).into_owned(),
            health_error: sink.target.probe().await,
        })
    }

    fn stores(&self, target: Option<&str>) -> Result<Vec<Store>> {
        let config = self.config();
        match target {
            Some(name) if config.sinks.contains_key(name) => Ok(vec![self.store(name)]),
            Some(name) => Err(unknown(name)),
            None => Ok(config.sinks.keys().map(|name| self.store(name)).collect()),
        }
    }

    async fn edit_letters(
        &self,
        action: &str,
        selection: &DeadLetterSelection,
        actor: &Actor,
        edit: fn(&Store, &str, Job) -> Result<()>,
    ) -> Result<usize> {
        let (stores, mut count) = (self.stores(selection.target.as_deref())?, 0);
        selection
            .id
            .as_deref()
            .map(|id| self.dead_letter(id))
            .transpose()?;
        self.parts
            .audit
            .note(
                action,
                actor,
                json!({ "id": selection.id, "target": selection.target }),
            )
            .await?;
        for store in stores {
            for (id, job) in store.jobs()? {
                if job.letter.is_some()
                    && selection
                        .id
                        .as_ref()
                        .is_none_or(|wanted| *wanted == store.key(&id))
                {
                    edit(&store, &id, job)?;
                    count += 1;
                }
            }
            store.flush().await?;
        }
        Ok(count)
    }
}

impl Sink {
    async fn example(&self, key: Option<&str>) -> Result<Event> {
        let mut pass = self.source.pass(&Value::Null).await?;
        while let Some(page) = self.source.page(&mut pass).await? {
            let wanted = page
                .into_iter()
                .filter(|change| key.is_none_or(|key| key == change.key));
            if let Some(change) = wanted
                .map(|change| self.transition(change, Entry::default()))
                .find(|change| change.after.live)
            {
                return Ok(change.event);
            }
        }
        if let Some(key) = key {
            return Err(SinkError::NotFound(format!(
                "row {key:?} that this sink would send"
            )));
        }
        let sample = json!({ "id": 1, "username": "sample", "email": "sample@example.org", "role": "user", "status": "active" });
        Ok(Event {
            task_id: "sample".to_owned(),
            entity: self.settings.entity.clone(),
            kind: Kind::Created,
            key: "1".to_owned(),
            timestamp: rfc3339(now()),
            data: project(
                &self.settings.mapping,
                serde_json::from_value(sample).unwrap_or_default(),
            ),
            ..Event::default()
        })
    }
}

fn letter(job: Job) -> Option<DeadLetter> {
    Some(DeadLetter {
        retry_at: job.due.map(rfc3339),
        ..job.letter?
    })
}
