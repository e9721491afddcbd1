//! One suite of scenarios, run on every engine against real databases.
//!
//! `SQL_CASE` selects scenarios by name, and `SQL_SEEDS` sets the number of simulation seeds.
//! With `MYSQLD` set, that MySQL server takes MariaDB's place.

mod conflicts;
mod copies;
mod counters;
mod definitions;
mod lab;
mod lifecycle;
mod model;
mod neighbours;
mod schemas;
mod simulation;
mod unseen;
mod values;

use std::panic::{AssertUnwindSafe, catch_unwind};

use lab::Server;
pub(crate) use lab::config;

use crate::engine::Dialect;

macro_rules! scenarios {
    ($($scenario:path),* $(,)?) => { [$((stringify!($scenario), $scenario as fn(&Server))),*] };
}

fn suite(dialect: Dialect) {
    let scenarios = scenarios![
        values::every_ordinary_type_arrives_exactly,
        values::keys_of_any_type_and_odd_names_work,
        values::large_values_and_transactions_arrive,
        values::unsupported_tables_are_named,
        values::an_open_transaction_is_neither_seen_nor_lost,
        schemas::a_job_platform_replicates_with_its_cascades,
        schemas::additions_follow,
        schemas::concurrent_additions_merge,
        schemas::destructive_changes_pause_until_accepted,
        schemas::copies_and_rebuilds_never_reuse_an_id,
        schemas::a_new_unique_key_withholds_a_concurrent_duplicate,
        schemas::the_apps_triggers_fire_once,
        schemas::excluded_tables_stay_local,
        conflicts::columns_merge_and_deletes_win,
        conflicts::the_younger_claim_is_withheld_with_its_children,
        conflicts::colliding_ids_withhold_both_rows,
        conflicts::a_merged_row_that_fails_a_check_is_withheld,
        conflicts::one_writer_never_conflicts,
        lifecycle::only_equal_rows_join_without_adopt,
        lifecycle::drift_pauses_and_is_repaired,
        lifecycle::a_backup_restores_as_new_writes,
        lifecycle::collected_tombstones_block_an_outdated_replica,
        lifecycle::a_dropped_outbox_is_replaced,
        lifecycle::uninstall_leaves_the_schema_as_it_was,
        copies::entries_in_a_dump_are_captured_once,
        copies::a_capture_that_a_crash_undid_is_repeated,
        copies::a_postdated_row_loses_its_keys,
        unseen::the_replica_role_is_captured,
        unseen::statements_that_bypass_triggers_pause,
        unseen::a_cascade_from_an_excluded_table_is_captured_or_named,
        definitions::unprintable_labels_and_defaults_are_copied,
        definitions::encryption_covers_copies_and_the_shadow,
        definitions::an_identity_outside_the_key_is_updated,
        definitions::create_statements_keep_their_wording,
        counters::pragmas_follow,
        counters::sequences_follow,
        counters::id_counters_follow_their_options_and_jumps,
        copies::a_restore_is_not_undone,
        neighbours::installing_triggers_causes_no_deadlock,
        neighbours::server_limits_do_not_apply_to_the_agent,
        neighbours::a_key_that_the_stride_fills_is_named,
        neighbours::vacuum_causes_no_comparison,
        neighbours::a_new_column_is_committed_before_its_rows,
        neighbours::dumps_and_publications_work,
        neighbours::a_dropped_scratch_table_stays_dropped,
        values::legacy_bytes_wait_for_older_agents,
        simulation::random_sql_with_partitions_converges,
    ];
    let (server, filter) = (
        Server::start(dialect),
        std::env::var("SQL_CASE").unwrap_or_default(),
    );
    let mut failed = Vec::new();
    for (name, scenario) in scenarios.iter().filter(|(name, _)| name.contains(&filter)) {
        if catch_unwind(AssertUnwindSafe(|| scenario(&server))).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn scenarios_pass_on_sqlite() {
    suite(Dialect::Sqlite);
}

#[test]
fn scenarios_pass_on_mariadb_or_mysql() {
    suite(Dialect::Mysql);
}

#[test]
fn scenarios_pass_on_postgres() {
    suite(Dialect::Postgres);
}
