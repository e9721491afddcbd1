//! Backups' contents and the results of restores, as text and JSON.

use std::path::Path;

use basic_agent_backup::file::{Survey, moment};
use basic_agent_backup::restore::{Done, Report};
use basic_agent_config::Printable;
use basic_agent_types::restore::Restored;
use basic_sync::backup::Totals;
use bytesize::ByteSize;
use serde_json::{Value, json};

use crate::CliError;
use crate::client::Response;
use crate::output::Output;
use crate::table::{Cell, Table};

/// What a restore did to the documents.
pub(super) enum Summary {
    /// An object.
    Json(Value),
    Text(String),
}

/// A one-line summary.
pub(super) fn line(survey: &Survey, file: &str) -> String {
    let Totals {
        writes, deletions, ..
    } = survey.totals;
    let seal = if survey.encrypted { ", encrypted" } else { "" };
    let redis = if survey.redis { ", Redis" } else { "" };
    let further = survey.notes.databases.iter();
    let further =
        String::from_iter(further.map(|name| format!(", the database {}", Printable::plain(name))));
    let rows = match (survey.database, survey.directories) {
        (true, true) => ", the database and the directories",
        (true, false) => " and the database",
        (false, true) => " and the directories",
        (false, false) => "",
    };
    format!(
        "{}: {writes} writes ({deletions} deletions){redis}{further}{rows} of cluster {} as of {}, read from {}; {}{seal}",
        Printable::plain(file),
        Printable::plain(&survey.manifest.cluster),
        moment(survey.totals.ended_ms),
        Printable::plain(&survey.manifest.node),
        ByteSize(survey.file_bytes)
    )
}

/// The summary as JSON.
pub(super) fn json(survey: &Survey, file: &str) -> String {
    json!({
        "file": file,
        "cluster": survey.manifest.cluster,
        "node": survey.manifest.node,
        "agent": survey.manifest.agent,
        "began": moment(survey.manifest.began_ms),
        "taken": moment(survey.totals.ended_ms),
        "selected": survey.manifest.collections,
        "writes": survey.totals.writes,
        "deletions": survey.totals.deletions,
        "bytes": survey.totals.bytes,
        "file_bytes": survey.file_bytes,
        "frames": survey.frames,
        "passes": survey.totals.passes,
        "encrypted": survey.encrypted,
        "database": survey.database,
        "databases": survey.notes.databases,
        "directories": survey.directories,
        "redis": survey.redis,
        "omitted": survey.notes.omitted,
        "collections": survey.collections,
    })
    .to_string()
}

/// Prints how many writes each collection has.
pub(super) fn print_collections(survey: &Survey, output: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["COLLECTION", "WRITES"]);
    for (name, writes) in &survey.collections {
        table.row(vec![Cell::new(name), Cell::new(writes.to_string())]);
    }
    let text = table.render(output);
    output.text(&text)
}

pub(super) fn rollback(done: &Done, json: bool) -> Summary {
    let Done {
        written,
        deleted,
        same,
        kept,
        refused,
        files,
    } = done;
    if json {
        let mut body = json!({
            "written": written, "deleted": deleted, "same": same, "kept": kept, "refused": refused,
        });
        if *files > 0 {
            body["files"] = json!(files);
        }
        return Summary::Json(body);
    }
    let files = (*files > 0).then(|| format!("{files} shared files restored\n"));
    Summary::Text(format!(
        "{}{written} documents rolled back, {deleted} newer deleted, {same} unchanged, {kept} newer kept\n",
        files.unwrap_or_default()
    ))
}

pub(super) fn print_merge(
    file: &Path,
    json: bool,
    response: &Response,
    survey: &Survey,
    report: &Report,
    output: &mut Output,
) -> Result<(), CliError> {
    if json {
        return print_report(
            report,
            Summary::Json(serde_json::Value::Object(response.json()?)),
            output,
        );
    }
    let Restored {
        writes,
        taken_in,
        superseded,
        known,
        deleted,
        exported,
        left_out,
        ..
    } = response.json()?;
    let text = format!(
        "{}: {writes} writes: {taken_in} restored, {known} already applied, {superseded} superseded by newer writes\n",
        Printable::plain(&file.to_string_lossy())
    );
    print_report(report, Summary::Text(text), output)?;
    if deleted > 0 {
        output.remark(format!(
                "{deleted} already applied writes belong to documents that were deleted since and remain deleted; --as-new restores them"
            ));
    }
    if exported > 0 {
        output.remark(format!(
                "{exported} writes from a fenced node are quarantined because their documents may have been deleted since; `basic-agent sync exported` lists them"
            ));
    }
    if left_out > 0 {
        output.remark(format!(
            "{left_out} node and key records of cluster {} were skipped",
            Printable::plain(&survey.manifest.cluster)
        ));
    }
    if taken_in == 0
        && superseded == 0
        && !survey.directories
        && report.database.is_none()
        && report.redis.is_none()
    {
        output.remark("nothing was changed; --as-new overwrites the current data with the backup");
    }
    Ok(())
}

/// Prints the report together with the result for the documents.
pub(super) fn print_report(
    report: &Report,
    documents: Summary,
    output: &mut Output,
) -> Result<(), CliError> {
    match documents {
        Summary::Json(mut body) => {
            if let Some(database) = &report.database {
                body["tables"] = json!(database.tables.len());
                body["saved"] = json!(database.saved);
                if !database.also_saved.is_empty() {
                    body["also_saved"] = json!(database.also_saved);
                }
            }
            if !report.databases.is_empty() {
                body["databases"] = json!(report.databases);
            }
            if let Some(files) = &report.files {
                body["directories"] = json!(files);
            }
            if let Some(redis) = &report.redis {
                body["redis"] = json!(redis);
            }
            if !report.omitted.is_empty() {
                body["omitted"] = json!(report.omitted);
            }
            output.document(body.to_string().as_bytes())
        }
        Summary::Text(text) => {
            if let Some(database) = &report.database {
                let tables = database.tables.len();
                output.text(&format!("{tables} database tables restored\n"))?;
            }
            output.text(&text)?;
            for what in &report.omitted {
                output.remark(format_args!("not restored: {}", Printable::plain(what)));
            }
            Ok(())
        }
    }
}
