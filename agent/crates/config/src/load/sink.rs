//! Reads one `[sinks.NAME]`: applies its preset and checks the keys against each other.

use std::collections::BTreeMap;

use basic_agent_types::sinks::{SinkFormat, SinkMode};

use super::reader::Reader;
use crate::key::{Key, KeyId};
use crate::origin::Origin;
use crate::problem::{Fault, Problem};
use crate::schema::{self, sink as keys};
use crate::sink::{self, SinkMapping, SinkSettings, SinkSource, Text};
use crate::value::Setting;

/// The JobFirst services: name, port and path. A name also selects its preset with a suffix such as `-quotas`.
const PRESETS: [(&str, u16, &str); 8] = [
    ("unified-auth", 8207, "/api/v1/auth/sync/user"),
    ("user-service", 8081, "/api/v1/users/sync"),
    ("ai-service-2", 8208, "/api/v1/ai/sync/user"),
    ("ai-service", 8206, "/api/v1/ai/sync/user"),
    ("resume-service", 8082, "/api/v1/resume/sync/user"),
    ("company-service", 8083, "/api/v1/company/sync/user"),
    ("job-service", 8084, "/api/v1/job/sync/user"),
    ("basic-server", 8080, "/api/v1/auth/sync/user"),
];

impl Reader {
    pub(super) fn sinks(&mut self, has_pages: bool) -> BTreeMap<String, SinkSettings> {
        let has_database = self
            .assignments
            .iter()
            .any(|given| given.key.id() == schema::database::URL.id());
        let sinks = self.tables(&keys::SINKS, |reader| {
            let sink = reader.sink(has_database)?;
            reader.check_sink(&sink, has_database);
            if has_pages && matches!(sink.source, SinkSource::Table(_)) {
                reader.refuse_sink(
                    "source",
                    "a table needs triggers, which SQLite with topology \"primary\" does not have",
                );
            }
            Some(sink)
        });
        sinks
            .into_iter()
            .filter_map(|(name, sink)| Some((name, sink?)))
            .collect()
    }

    fn sink(&mut self, has_database: bool) -> Option<SinkSettings> {
        let name = format!("{}-", self.table.as_ref()?.1);
        let preset = PRESETS
            .into_iter()
            .find(|(service, ..)| name.starts_with(&format!("{service}-")));
        let url = self.sink_required(
            &keys::URL,
            preset.map(|(_, port, _)| format!("http://127.0.0.1:{port}")),
        );
        let users = if has_database {
            "table:users"
        } else {
            "collection:users"
        };
        let source = self.sink_required(&keys::SOURCE, preset.map(|_| users.to_owned()));
        let (url, source) = (url?, source?);
        let entity = self
            .sink_text(&keys::ENTITY, None)
            .unwrap_or_else(|| entity_of(&source));
        let body = self.sink_text(&keys::BODY, None);
        let format = self
            .optional(&keys::FORMAT)
            .unwrap_or(match (&body, preset) {
                (Some(_), _) => SinkFormat::Template,
                (None, Some(_)) => SinkFormat::Jobfirst,
                (None, None) => SinkFormat::Cloudevents,
            });
        // The URL may already be the whole endpoint.
        let paths = preset.filter(|(.., path)| !url.path_and_query().contains(path));
        let (read_back, compared) = match paths.map(|(service, ..)| (service, entity.as_str())) {
            Some(("unified-auth", "user")) => {
                Some((sink::AUTH_READ_BACK, "username,email,role,status"))
            }
            Some(("user-service", "user")) => Some((
                "/api/v1/users/{{ data.id | default(key) }}",
                "username,email,role,status",
            )),
            Some(("job-service", "job")) => Some((
                "/api/v1/job/public/jobs/{{ data.id | default(key) }}",
                "title,company_id,location,status",
            )),
            _ => None,
        }
        .unzip();
        let templates = [
            ("method", self.sink_text(&keys::METHOD, None)),
            (
                "path",
                self.sink_text(&keys::PATH, Some(paths.map_or("", |(.., path)| path))),
            ),
            ("body", body),
            (
                "read_back",
                self.sink_text(&keys::READ_BACK, read_back)
                    .filter(|path| !path.is_empty()),
            ),
        ];
        Some(SinkSettings {
            url,
            source,
            entity,
            format,
            templates: templates
                .into_iter()
                .filter_map(|(name, text)| Some((name, text?)))
                .collect(),
            backfill: self.required(&keys::BACKFILL),
            mapping: SinkMapping {
                filter: self
                    .sink_text(&keys::FILTER, None)
                    .map(|filter| format!("{{% if {filter} %}}true{{% endif %}}")),
                fields: self.required(&keys::FIELDS).0,
                roles: self.required(&keys::ROLES).0,
                secret_fields: self.sink_list(&keys::SECRET_FIELDS, None),
                soft_delete: self.sink_list(&keys::SOFT_DELETE, None),
                retain: self.sink_list(&keys::RETAIN, None),
            },
            headers: self.required(&keys::HEADERS).0,
            token_file: self.optional(&keys::TOKEN_FILE),
            secret_file: self.optional(&keys::SECRET_FILE),
            mode: self.required(&keys::MODE),
            interval: self.required(&keys::INTERVAL),
            batch_size: self.required(&keys::BATCH_SIZE),
            concurrency: self.required(&keys::CONCURRENCY),
            rate_limit: self.optional(&keys::RATE_LIMIT),
            timeout: self.required(&keys::TIMEOUT),
            retries: self.required(&keys::RETRIES),
            retry_interval: self.required(&keys::RETRY_INTERVAL),
            health: self
                .sink_value(&keys::HEALTH, preset.map(|_| "/health"))
                .map(|path| path.to_text()),
            health_interval: self.required(&keys::HEALTH_INTERVAL),
            verify_fields: self.sink_list(&keys::VERIFY_FIELDS, compared),
            verify_interval: self.required(&keys::VERIFY_INTERVAL),
        })
    }

    fn check_sink(&mut self, sink: &SinkSettings, has_database: bool) {
        let (mapping, templated) = (&sink.mapping, sink.format == SinkFormat::Template);
        let headers = sink.headers.values().map(|text| (&"headers", text));
        for (&key, template) in sink.templates.iter().chain(headers) {
            let is_given = self
                .assignments
                .iter()
                .any(|given| given.key.id().name == key);
            if is_given && let Err(message) = mapping.check_template(template) {
                self.refuse_sink(key, &message);
            } else if sink.mode == SinkMode::Batch
                && key != "read_back"
                && sink::variables(template).is_ok_and(|used| !used.is_empty())
            {
                self.refuse_sink(
                    key,
                    "a batch holds many changes, so it cannot use variables",
                );
            }
        }
        if let Some(Err(message)) = mapping.filter.as_deref().map(sink::variables) {
            self.refuse_sink("filter", &message);
        }
        let rules = [
            (
                "source",
                matches!(sink.source, SinkSource::Table(_)) && !has_database,
                "a table needs [database] url",
            ),
            (
                "mode",
                templated && sink.mode == SinkMode::Batch,
                "the template format has no batches",
            ),
            (
                "body",
                !templated && sink.templates.contains_key("body"),
                "it needs format = \"template\"",
            ),
            (
                "fields",
                mapping
                    .fields
                    .values()
                    .flat_map(|path| path.split('.'))
                    .any(|name| mapping.is_secret(name)),
                "a secret field cannot be sent",
            ),
            (
                "secret_fields",
                mapping.secret_fields.iter().any(|name| name.contains('.')),
                "write a name without dots; it is removed at any depth",
            ),
            (
                "headers",
                sink.headers
                    .keys()
                    .any(|name| name.parse::<http::HeaderName>().is_err()),
                "a header name is invalid",
            ),
        ];
        for (key, _, message) in rules.into_iter().filter(|(_, broken, _)| *broken) {
            self.refuse_sink(key, message);
        }
    }

    fn sink_value<T: Setting>(&mut self, key: &'static Key<T>, preset: Option<&str>) -> Option<T> {
        self.optional(key).or_else(|| T::from_text(preset?).ok())
    }

    fn sink_required<T: Setting>(
        &mut self,
        key: &'static Key<T>,
        preset: Option<String>,
    ) -> Option<T> {
        let value = self.sink_value(key, preset.as_deref());
        if value.is_none() && !self.faulty.contains(&key.id()) {
            let presets = PRESETS.map(|(name, ..)| name).join(", ");
            self.refuse_sink(
                key.id().name,
                &format!("required unless the sink is named after a preset: {presets}"),
            );
        }
        value
    }

    fn sink_text(&mut self, key: &'static Key<Text>, preset: Option<&str>) -> Option<String> {
        self.sink_value(key, preset).map(|text| text.0)
    }

    fn sink_list(&mut self, key: &'static Key<Vec<Text>>, preset: Option<&str>) -> Vec<String> {
        self.sink_value(key, preset)
            .into_iter()
            .flatten()
            .map(|text| text.0)
            .collect()
    }

    fn refuse_sink(&mut self, name: &'static str, message: &str) {
        let given = self
            .assignments
            .iter()
            .rfind(|given| given.key.id().name == name);
        self.problems.push(Problem {
            origin: given
                .or(self.assignments.first())
                .map_or(Origin::Default, |given| given.origin.clone()),
            subject: Some(self.subject(KeyId {
                name,
                ..keys::URL.id()
            })),
            fault: Fault::Sink(message.to_owned()),
        });
    }
}

/// The singular of the name's last word: `user_quotas` holds a `quota` per row.
fn entity_of(source: &SinkSource) -> String {
    let name = source.to_string();
    let word = name.rsplit([':', '.', '_', '-']).next().unwrap_or_default();
    match word.strip_suffix("ies") {
        Some(stem) => format!("{stem}y"),
        None => word.strip_suffix('s').unwrap_or(word).to_owned(),
    }
}
