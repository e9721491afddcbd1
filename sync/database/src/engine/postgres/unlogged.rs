//! Carries the rows of unlogged tables to the next writer.
//!
//! A standby has no rows of such a table, and a server that starts as a standby deletes its own. So the writer makes the
//! tables logged before it gives up its role, which copies them through the log, and lists them in a setting of their
//! database. The next writer makes them unlogged again. If it does not, they are only slower.

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::column;
use crate::Result;

/// The databases that may have unlogged relations. Only those have an initialization fork.
pub(super) const DATABASES: &str = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 \
    AND (EXISTS (SELECT FROM pg_tablespace WHERE oid >= 16384) \
    OR EXISTS (SELECT FROM pg_ls_dir('base/' || oid, true, false) AS file WHERE right(file, 5) = '_init'))";
/// The databases with relations that are logged only for a change of the writer.
pub(super) const MARKED_DATABASES: &str = "SELECT datname FROM pg_database JOIN pg_db_role_setting ON setdatabase = oid \
    WHERE setrole = 0 AND EXISTS (SELECT FROM unnest(setconfig) AS setting WHERE starts_with(setting, 'basic_agent.unlogged='))";
/// The app's event triggers must not fire. In a deadlock, this session gives way before the app's.
const PREPARE: &str = "SET session_replication_role = replica; SET lock_timeout = '5s'; SET deadlock_timeout = '100ms'";
/// An entry has the id and the name, because a restore reuses ids, and a migration reuses names.
const MARK: &str = "
    relations := ARRAY(SELECT oid FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S'));
    IF relations = '{}' THEN RETURN; END IF;
    EXECUTE format('ALTER DATABASE %I SET basic_agent.unlogged = %L', current_database(),
        marked || ARRAY(SELECT concat(id, ' ', id::regclass) FROM unnest(relations) AS id));";
const UNMARK: &str = "
    relations := ARRAY(SELECT oid FROM pg_class WHERE concat(oid, ' ', oid::regclass) = ANY (marked));
    EXECUTE format('ALTER DATABASE %I RESET basic_agent.unlogged', current_database());";
/// A session of the agent's may still be making the copy for a handover that was called off.
const END_BLOCKERS: &str = "SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_class ON relation = oid \
    WHERE relpersistence = 'u' AND pid NOT IN (SELECT pid FROM pg_stat_activity WHERE application_name = 'basic-agent') \
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
const RETRIES_MAX: usize = 3;

/// Makes the unlogged tables and sequences of the client's database logged, in one transaction.
pub(super) async fn make_logged(client: &Client, waits_for_standby: bool) -> Result<()> {
    column(client, PREPARE).await?;
    if waits_for_standby {
        column(client, "SET synchronous_commit = on").await?;
    }
    let conversion = conversion(MARK, "LOGGED", 'u');
    for _ in 0..RETRIES_MAX {
        match client.batch_execute(&conversion).await {
            Err(error) if error.code() == Some(&SqlState::T_R_DEADLOCK_DETECTED) => {}
            // The change of the writer would end a transaction that takes so long anyway.
            Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
                column(client, END_BLOCKERS).await?;
            }
            outcome => return Ok(outcome?),
        }
    }
    Ok(client.batch_execute(&conversion).await?)
}

/// Undoes [`make_logged`]. The client must have connected after that, to see the database's setting.
pub(super) async fn make_unlogged(client: &Client) -> Result<()> {
    column(client, PREPARE).await?;
    let conversion = conversion(UNMARK, "UNLOGGED", 'p');
    Ok(client.batch_execute(&conversion).await?)
}

/// A block that gives `persistence` to the relations which `selection` chooses, and whose `relpersistence` is `former`.
///
/// A logged table must not refer to an unlogged one, so the block repeats until it has found an order. Tables that refer
/// to each other have none, and are without their foreign keys for the moment.
fn conversion(selection: &str, persistence: &str, former: char) -> String {
    let changes = format!(
        "SELECT format('ALTER %s %s SET {persistence}', CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, oid::regclass)
        FROM pg_class WHERE oid = ANY (relations) AND relpersistence = '{former}' ORDER BY relkind = 'S'"
    );
    format!(
        "DO $$ DECLARE
            marked text[] := coalesce(nullif(current_setting('basic_agent.unlogged', true), ''), '{{}}');
            relations oid[];
            change text;
            has_changed boolean := true;
            drops text[];
            additions text[];
        BEGIN
            {selection}
            WHILE has_changed LOOP
                has_changed := false;
                FOREACH change IN ARRAY ARRAY({changes}) LOOP
                    BEGIN
                        EXECUTE change;
                        has_changed := true;
                    EXCEPTION WHEN invalid_table_definition THEN NULL;
                    END;
                END LOOP;
            END LOOP;
            relations := ARRAY(SELECT oid FROM pg_class WHERE oid = ANY (relations) AND relpersistence = '{former}');
            SELECT array_agg(format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname)),
                array_agg(format('ALTER TABLE %s ADD CONSTRAINT %I %s', conrelid::regclass, conname, pg_get_constraintdef(oid)))
                INTO drops, additions
                FROM pg_constraint WHERE contype = 'f' AND conrelid = ANY (relations) AND confrelid = ANY (relations);
            FOREACH change IN ARRAY drops || ARRAY({changes}) || additions LOOP
                EXECUTE change;
            END LOOP;
        END $$"
    )
}
