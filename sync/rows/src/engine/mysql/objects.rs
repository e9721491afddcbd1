//! Reads MySQL's views, routines and triggers.

use basic_database_types::{Code, Error};

use super::driver::INVALID_VIEW;
use super::{GUARD, Mysql, SQL, is_guarded};
use crate::engine::{Select, joined};
use crate::error::Result;
use crate::fragment;
use crate::object::Object;
use crate::schema::{Catalog, Local, PREFIX, Trigger};
use crate::value::Value;

const TRIGGERS: &str = "SELECT event_object_table, trigger_name, CONCAT(action_timing, ' ', event_manipulation), definer, created \
    FROM information_schema.triggers WHERE event_object_schema = DATABASE() ORDER BY 1, 3, action_order";
const ROUTINES: &str = "SELECT routine_type, routine_name, CONCAT_WS(',', last_altered, CRC32(routine_definition)) \
    FROM information_schema.routines WHERE routine_schema = DATABASE() ORDER BY 1, 2";
const VIEWS: &str = "SELECT CONCAT_WS(',', table_name, CRC32(view_definition), check_option, definer, security_type) \
    FROM information_schema.views WHERE table_schema = DATABASE() ORDER BY 1";

/// The table, name, event, definer and time of creation.
type TriggerRow = [Value; 5];

pub(super) fn fingerprint(db: &mut Mysql) -> Result<String> {
    let lists = [
        triggers(db)?.concat(),
        db.list::<3>(ROUTINES, &[])?.concat(),
        db.list::<1>(VIEWS, &[])?.concat(),
    ];
    Ok(joined(lists.iter().flatten(), ",", Value::text))
}

pub(super) fn triggers(db: &mut Mysql) -> Result<Vec<TriggerRow>> {
    db.list(TRIGGERS, &[])
}

/// A view whose tables are gone can neither be used nor created, so it counts as absent.
pub(super) fn read_view(db: &mut Mysql, name: String, catalog: &mut Catalog) -> Result<()> {
    catalog.object_names.insert(format!("view {name}"));
    let create = show(db, "VIEW", &name)?.map(|[_, sql, charset, collation]| {
        let sql = sql.text().replacen("CREATE", "CREATE OR REPLACE", 1);
        vec![session(&"".into(), &charset, &collation, &sql), sql]
    });
    if create.is_none() || db.warning(&[INVALID_VIEW])?.is_none() {
        insert(catalog, "VIEW", name, create.unwrap_or_default(), 0);
    }
    Ok(())
}

pub(super) fn read_routines(db: &mut Mysql, catalog: &mut Catalog) -> Result<()> {
    for [kind, name] in db.list(ROUTINES, &[])? {
        let (kind, name) = (kind.text(), name.text());
        catalog.object_names.insert(format!("routine {name}"));
        let create = show(db, &kind, &name)?.and_then(|[_, mode, sql, charset, collation]| {
            let sql = sql.optional()?.replacen("CREATE", create_verb(db), 1);
            Some(vec![session(&mode, &charset, &collation, &sql), sql])
        });
        insert(catalog, &kind, name, create.unwrap_or_default(), 0);
    }
    Ok(())
}

/// Adds a table's triggers, and the statements that guard those of the application.
pub(super) fn read_triggers(
    db: &mut Mysql,
    all: &[TriggerRow],
    local: &mut Local,
    catalog: &mut Catalog,
) -> Result<()> {
    let (table, mut events) = (SQL.table(&local.table), Vec::new());
    for [_, name, event, definer, _] in all.iter().filter(|[of, ..]| of.text() == local.table.name)
    {
        let (name, event) = (name.text(), event.text());
        if name.starts_with(PREFIX) {
            local.triggers.push(Trigger {
                name,
                sql: String::new(),
            });
            continue;
        }
        let show = format!("SHOW CREATE TRIGGER {}", SQL.quote(&name));
        let [_, mode, sql, charset, collation] = db.select_one(&show, &[])?;
        let (sql, definer) = (sql.text(), account(&definer.text()));
        let (body, session) = (body(&sql)?, session(&mode, &charset, &collation, &sql));
        let create = |name: &str, body: &str| {
            let (verb, name) = (create_verb(db), SQL.quote(name));
            format!(
                "{verb} DEFINER={definer} TRIGGER {name} {event} ON {table} FOR EACH ROW {body}"
            )
        };
        // Replacing a trigger moves it to the end, so those that have their guard are replaced too.
        let guarded = match is_guarded(body) {
            true => body.to_owned(),
            false => format!("IF {GUARD} IS NULL THEN\n{body}\n; END IF"),
        };
        local.guard.push(session.clone());
        if db.mariadb {
            local.guard.push(create(&name, &guarded));
        } else {
            // MySQL cannot replace a trigger. A copy proves that it can be created before it is dropped.
            let drop = |name| SQL.drop_trigger(&local.table, name);
            let copy = "basic_agent_guarded";
            local.guard.extend([
                format!("LOCK TABLES {table} WRITE"),
                create(copy, &guarded),
                drop(&name),
                create(&name, &guarded),
                drop(copy),
            ]);
        }
        let order = events.iter().filter(|other| **other == event).count();
        insert(
            catalog,
            "TRIGGER",
            name.clone(),
            vec![session, create(&name, body)],
            order,
        );
        local.triggers.push(Trigger { name, sql });
        events.push(event);
    }
    if local.app_triggers().all(|trigger| is_guarded(&trigger.sql)) {
        local.guard.clear();
    }
    Ok(())
}

fn insert(catalog: &mut Catalog, kind: &str, name: String, create: Vec<String>, order: usize) {
    let label = format!("{} {name}", kind.to_ascii_lowercase());
    let object = Object {
        is_dependent: matches!(kind, "VIEW" | "TRIGGER"),
        drop: format!("DROP {kind} IF EXISTS {}", SQL.quote(&name)),
        name,
        create,
        order,
        ..Object::default()
    };
    catalog.objects.insert(label, object);
}

/// The result of SHOW CREATE, unless the agent may not see it.
fn show<const N: usize>(db: &mut Mysql, kind: &str, name: &str) -> Result<Option<[Value; N]>> {
    match db.select_one(&format!("SHOW CREATE {kind} {}", SQL.quote(name)), &[]) {
        Err(error) if error.code == Code::Privilege || kind.starts_with("PACKAGE") => Ok(None),
        row => row.map(Some),
    }
}

fn create_verb(db: &Mysql) -> &'static str {
    if db.mariadb {
        "CREATE OR REPLACE"
    } else {
        "CREATE"
    }
}

/// Sets what the server stores with a definition. `sql` is sent as UTF-8 in any case.
fn session(mode: &Value, charset: &Value, collation: &Value, sql: &str) -> String {
    let (mode, charset, collation) = (mode.text(), charset.text(), collation.text());
    let is_exact =
        sql.is_ascii() || (charset.starts_with("utf8") && sql.chars().all(|c| c.len_utf8() < 4));
    let charset = if is_exact { &charset } else { "utf8mb4" };
    format!(
        "SET sql_mode = '{mode}', character_set_client = '{charset}', collation_connection = '{collation}'"
    )
}

/// Quotes `user@host`. A role has no host.
fn account(definer: &str) -> String {
    let (user, host) = definer.rsplit_once('@').unwrap_or((definer, ""));
    let parts = [user, host].into_iter().filter(|part| !part.is_empty());
    joined(parts, "@", |part| SQL.quote(part))
}

fn body(trigger: &str) -> Result<&str> {
    let mut tokens = fragment::tokens(SQL, trigger);
    tokens.retain(|token| token.class != fragment::Class::Comment);
    let is_start = |words: &&[fragment::Token<'_>]| {
        words[0].is("for") && words[1].is("each") && words[2].is("row")
    };
    let start = tokens
        .windows(3)
        .find(is_start)
        .map(|words| words[2].span.end);
    let start =
        start.ok_or_else(|| Error::new(Code::Other, "a trigger's definition has no body"))?;
    Ok(trigger[start..].trim().trim_end_matches(';'))
}
