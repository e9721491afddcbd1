//! Renders events as HTTP requests. Each value is escaped for the place where a template puts it.

use std::collections::BTreeMap;
use std::sync::Arc;

use basic_agent_cluster::instrumentation::spans;
use basic_agent_cluster::outbound::{Url, escape};
use basic_agent_config::sink::SinkSettings;
use basic_agent_types::sinks::SinkFormat;
use bytes::Bytes;
use http::Method;
use minijinja::value::{Serde, ValueKind};
use minijinja::{Environment, ErrorKind, UndefinedBehavior};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::event::{Event, Kind, status_field};
use super::{Fields, digest, now, rfc3339};

/// Bounds the work of one template.
const FUEL: u64 = 5_000_000;

/// A request without its credentials.
pub(super) struct Request {
    pub(super) id: String,
    pub(super) method: Method,
    pub(super) url: Url,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: Bytes,
    pub(super) causes: Vec<spans::Change>,
}

pub(super) struct Renderer {
    pub(super) base: Url,
    settings: Arc<SinkSettings>,
    cluster: String,
    templates: Environment<'static>,
}

impl Renderer {
    pub(super) fn new(settings: Arc<SinkSettings>, cluster: String) -> Result<Self, String> {
        let mut templates = Environment::new();
        templates.set_undefined_behavior(UndefinedBehavior::Strict);
        templates.set_fuel(Some(FUEL));
        templates.add_filter("tojson", |value: &minijinja::Value| {
            to_json(value).map(minijinja::Value::from_safe_string)
        });
        templates.set_formatter(|output, state, value| {
            let text = match state.name() {
                "path" | "read_back" => escape(&value.to_string()),
                // `tojson` marks its result as safe.
                "body" if !value.is_safe() => to_json(value)?,
                _ => value.to_string(),
            };
            Ok(output.write_str(&text)?)
        });
        let named = settings
            .templates
            .iter()
            .map(|(name, text)| (name.to_string(), text));
        let headers = settings
            .headers
            .iter()
            .map(|(name, text)| (format!("header {name}"), text));
        let filter = settings
            .mapping
            .filter
            .iter()
            .map(|text| ("filter".to_owned(), text));
        for (name, text) in named.chain(headers).chain(filter) {
            templates
                .add_template_owned(name, text.clone())
                .map_err(|error| error.to_string())?;
        }
        let url = &settings.url;
        let scheme = if url.is_https() { "https" } else { "http" };
        let base = Url::parse(&format!(
            "{scheme}://{}{}",
            url.authority(),
            url.path_and_query()
        ))
        .map_err(|error| error.to_string())?;
        Ok(Self {
            base,
            settings,
            cluster,
            templates,
        })
    }

    pub(super) fn matches(&self, row: &Fields) -> Result<bool, String> {
        Ok(self.settings.mapping.filter.is_none()
            || !self.render("filter", &Serde(row).into())?.is_empty())
    }

    pub(super) fn single(&self, event: &Event) -> Result<Request, String> {
        let context = context(event)?;
        let mut request = self.request("path", &context, &event.task_id)?;
        request.body = match self.settings.format {
            SinkFormat::Template if request.method == Method::DELETE => Bytes::new(),
            SinkFormat::Template if self.settings.templates.contains_key("body") => {
                let body = self.render("body", &context)?;
                serde_json::from_str::<IgnoredAny>(&body).map_err(|error| format!("the body is not JSON: {error}; the template must not put quotes around a value"))?;
                body.into()
            }
            _ => self.payload(event).to_string().into(),
        };
        request.causes.extend(event.cause);
        request.header("x-sync-event-type", &event.event_type());
        if let Some(version) = &event.version {
            request.header("x-sync-version", version);
        }
        Ok(self.labelled(request, event, "application/cloudevents+json"))
    }

    /// `events` is not empty. Fails if they cannot share a request.
    pub(super) fn batch(&self, events: &[&Event]) -> Result<Request, String> {
        if self.settings.format == SinkFormat::Template
            || events
                .iter()
                .any(|event| event.error.is_some() || event.sender != events[0].sender)
        {
            return Err("the events cannot be sent as a batch".to_owned());
        }
        let ids: Vec<_> = events.iter().map(|event| event.task_id.as_str()).collect();
        let mut request = self.request(
            "path",
            &minijinja::context! {},
            &format!("batch_{}", digest(&ids)),
        )?;
        let mut body: Value = events.iter().map(|event| self.payload(event)).collect();
        if self.settings.format == SinkFormat::Jobfirst {
            request.url.set_path(&format!(
                "{}/batch",
                request.url.path().trim_end_matches('/')
            ));
            body = Value::from_iter([("tasks", body), ("timestamp", rfc3339(now()).into())]);
        }
        request.body = body.to_string().into();
        request.causes = events.iter().filter_map(|event| event.cause).collect();
        Ok(self.labelled(request, events[0], "application/cloudevents-batch+json"))
    }

    pub(super) fn read_back(&self, event: &Event) -> Result<Request, String> {
        Ok(Request {
            method: Method::GET,
            ..self.request("read_back", &context(event)?, &event.task_id)?
        })
    }

    fn labelled(&self, mut request: Request, event: &Event, cloudevents_type: &str) -> Request {
        let is_cloudevent = self.settings.format == SinkFormat::Cloudevents;
        request.header(
            "content-type",
            if is_cloudevent {
                cloudevents_type
            } else {
                "application/json"
            },
        );
        request.header(
            "x-sync-source",
            event.sender.as_deref().unwrap_or("basic-server"),
        );
        request.header("x-sync-task-id", &request.id.clone());
        request
    }

    fn payload(&self, event: &Event) -> Value {
        match self.settings.format {
            SinkFormat::Template => json!(event.data),
            SinkFormat::Jobfirst => self.jobfirst(event),
            SinkFormat::Cloudevents => {
                let source = event
                    .sender
                    .clone()
                    .unwrap_or_else(|| self.settings.source.to_string());
                let mut payload = json!({
                    "specversion": "1.0",
                    "id": event.task_id,
                    "source": format!("/{}/{}", self.cluster, escape(&source).replace("%3A", "/")),
                    "type": event.event_type(),
                    "time": event.timestamp,
                    "datacontenttype": "application/json",
                    "data": event.data,
                });
                if !event.key.is_empty() {
                    payload["subject"] = json!(event.key);
                }
                if let Some(version) = &event.version {
                    payload["version"] = json!(version);
                }
                payload
            }
        }
    }

    fn jobfirst(&self, event: &Event) -> Value {
        let field = |name: &str| event.data.get(name).cloned();
        let number = event
            .key
            .parse::<u64>()
            .ok()
            .filter(|number| number.to_string() == event.key);
        let id =
            field("id").unwrap_or_else(|| number.map_or_else(|| json!(event.key), Value::from));
        let mut task = json!({
            "task_id": event.task_id,
            "user_id": field("user_id").or((event.entity == "user").then(|| id.clone())),
            "username": field("username").unwrap_or_else(|| json!("")),
            "event_type": event.event_type(),
            "data": { &event.entity: event.data },
            "timestamp": event.timestamp,
        });
        if let Some(version) = &event.version {
            task["version"] = json!(version);
            task["data"][&event.entity]["id"] = id;
        }
        if matches!(event.kind, Kind::Updated | Kind::StatusChanged) {
            task["data"]["changes"] = json!(event.changes);
        }
        if event.kind == Kind::StatusChanged {
            task["data"]["old_status"] = event.old_status.clone();
            task["data"]["new_status"] = json!(field(status_field(&self.settings.mapping)));
        }
        task
    }

    fn request(&self, path: &str, context: &minijinja::Value, id: &str) -> Result<Request, String> {
        let method = self.render("method", context)?.trim().to_ascii_uppercase();
        let mut request = Request {
            id: utf8_percent_encode(id, CONTROLS).to_string(),
            method: method.parse().map_err(|_| "the method is invalid")?,
            url: self.url(path, context)?,
            headers: BTreeMap::new(),
            body: Bytes::new(),
            causes: Vec::new(),
        };
        for name in self.settings.headers.keys() {
            request.header(name, &self.render(&format!("header {name}"), context)?);
        }
        Ok(request)
    }

    fn url(&self, template: &str, context: &minijinja::Value) -> Result<Url, String> {
        let (mut url, rendered) = (self.base.clone(), self.render(template, context)?);
        let (path, query) = rendered.split_once('?').unwrap_or((&rendered, ""));
        // Servers resolve these even when they are escaped, so the request would reach another resource.
        let source = &self.settings.templates[template];
        let is_cut = path.ends_with('/') && !source.ends_with('/') && !source.contains("/?");
        if is_cut
            || path.contains("//")
            || path
                .replace("%2E", ".")
                .split('/')
                .any(|part| matches!(part, "." | ".."))
        {
            return Err(format!(
                "{template}: a path segment is empty, \".\" or \"..\""
            ));
        }
        if !path.is_empty() {
            url.set_path(&format!(
                "{}/{}",
                url.path().trim_end_matches('/'),
                path.trim_start_matches('/')
            ));
        }
        if !query.is_empty() {
            url.set_query(Some(
                &self
                    .base
                    .query()
                    .into_iter()
                    .chain([query])
                    .collect::<Vec<_>>()
                    .join("&"),
            ));
        }
        Ok(url)
    }

    fn render(&self, name: &str, context: &minijinja::Value) -> Result<String, String> {
        let template = self
            .templates
            .get_template(name)
            .map_err(|error| error.to_string())?;
        template.render(context.clone()).map_err(|error| {
            let is_missing = |path: &String| {
                let found = path
                    .split('.')
                    .try_fold(context.clone(), |value, name| value.get_attr(name));
                !found.is_ok_and(|value| !value.is_undefined())
            };
            match template
                .undeclared_variables(true)
                .into_iter()
                .filter(is_missing)
                .min()
            {
                Some(path) => format!("{error}: {path} is missing"),
                None => error.to_string(),
            }
        })
    }
}

impl Request {
    /// Sets a header unless it is set. Control and non-ASCII characters are percent-encoded.
    fn header(&mut self, name: &str, value: &str) {
        self.headers
            .entry(name.to_ascii_lowercase())
            .or_insert_with(|| utf8_percent_encode(value, CONTROLS).to_string());
    }
}

fn context(event: &Event) -> Result<minijinja::Value, String> {
    match &event.error {
        Some(error) => Err(error.clone()),
        None => Ok(
            minijinja::context! { event_type => event.event_type(), ..minijinja::Value::from(Serde(event)) },
        ),
    }
}

/// The library would write a missing field as `null`, which blanks it at the receiver.
fn to_json(value: &minijinja::Value) -> Result<String, minijinja::Error> {
    let mut unchecked = vec![value.clone()];
    while let Some(value) = unchecked.pop() {
        match value.kind() {
            ValueKind::Undefined => return Err(ErrorKind::UndefinedError.into()),
            ValueKind::Seq => unchecked.extend(value.try_iter()?),
            ValueKind::Map => {
                unchecked.extend(value.try_iter()?.flat_map(|key| value.get_item(&key)));
            }
            _ => {}
        }
    }
    serde_json::to_string(value).map_err(|_| ErrorKind::BadSerialization.into())
}
