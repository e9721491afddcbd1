//! Scenarios against real databases. Each is one test for each of its engines, with a server of its own.
//!
//! `SQL_SEEDS` sets the number of simulation seeds. With `MYSQLD` set, the tests named `mysql` use that
//! server instead of MariaDB.

mod conflicts;
mod copies;
mod counters;
mod definitions;
mod keyless;
mod lab;
mod lifecycle;
mod migrations;
mod model;
mod neighbours;
mod objects;
mod schemas;
mod simulation;
mod unseen;
mod values;

pub(crate) use lab::config;

macro_rules! scenarios {
    ($($module:ident::$scenario:ident: $($engine:ident),+;)*) => {$(
        mod $scenario {$(
            #[test]
            fn $engine() {
                super::$module::$scenario(&super::lab::Server::$engine());
            }
        )+}
    )*};
}

scenarios! {
    conflicts::columns_merge_and_deletes_win: mysql, postgres, sqlite;
    conflicts::the_younger_claim_is_withheld_with_its_children: mysql, postgres, sqlite;
    conflicts::colliding_ids_withhold_both_rows: mysql, postgres, sqlite;
    conflicts::a_merged_row_that_fails_a_check_is_withheld: mysql, postgres, sqlite;
    conflicts::one_writer_never_conflicts: mysql, postgres, sqlite;
    copies::entries_in_a_dump_are_captured_once: mysql, postgres, sqlite;
    copies::inserts_after_a_dump_win_whatever_the_clock_says: sqlite;
    copies::a_capture_that_a_crash_undid_is_repeated: mysql, postgres, sqlite;
    copies::a_postdated_row_loses_its_keys: mysql, postgres, sqlite;
    copies::a_restore_is_not_undone: mysql, postgres, sqlite;
    counters::pragmas_follow: sqlite;
    counters::sequences_follow: mariadb, postgres;
    counters::id_counters_follow_their_options_and_jumps: mysql, postgres, sqlite;
    counters::a_sequence_inside_a_default_moves_with_the_rows: postgres;
    counters::a_new_writer_reuses_no_id: mysql, postgres, sqlite;
    definitions::unprintable_labels_and_defaults_are_copied: mysql;
    definitions::encryption_covers_copies_and_the_shadow: mariadb;
    definitions::an_identity_outside_the_key_is_updated: postgres;
    definitions::create_statements_keep_their_wording: sqlite;
    keyless::rows_of_every_type_are_logged_and_deleted_exactly: mysql, postgres, sqlite;
    keyless::large_values_and_bulk_changes_arrive: mysql, postgres, sqlite;
    keyless::a_write_does_not_compare_the_table: mysql, postgres, sqlite;
    keyless::migrations_of_a_table_without_a_key_follow: mysql, postgres, sqlite;
    keyless::an_existing_table_waits_for_the_fence: mysql, postgres, sqlite;
    keyless::joins_dumps_repairs_and_restores_keep_duplicates: mysql, postgres, sqlite;
    keyless::a_deposed_writers_rows_merge_or_roll_back: mysql, postgres, sqlite;
    keyless::orphans_without_a_key_are_withheld_and_restored: mysql, postgres, sqlite;
    keyless::random_changes_to_multisets_converge: mysql, postgres, sqlite;
    lifecycle::only_equal_rows_join_without_adopt: mysql, postgres, sqlite;
    lifecycle::a_new_source_removes_what_only_the_old_lineage_had: mysql, postgres, sqlite;
    lifecycle::drift_pauses_and_is_repaired: mysql, postgres, sqlite;
    lifecycle::a_backup_restores_as_new_writes: mysql, postgres, sqlite;
    lifecycle::collected_tombstones_block_an_outdated_replica: mysql, postgres, sqlite;
    lifecycle::uninstall_leaves_the_schema_as_it_was: mysql, postgres, sqlite;
    lifecycle::a_dropped_outbox_is_replaced: mysql, postgres, sqlite;
    migrations::drops_and_renames_follow: mysql, postgres, sqlite;
    migrations::conversions_follow: mysql, postgres, sqlite;
    migrations::referenced_keys_are_widened: mysql, postgres;
    migrations::constraints_and_labels_follow: postgres;
    migrations::truncated_and_rebuilt_tables_follow: mysql, postgres, sqlite;
    migrations::concurrent_writes_survive_a_migration: mysql, postgres, sqlite;
    migrations::only_conflicting_changes_stop: mysql, postgres, sqlite;
    migrations::a_new_key_waits_for_the_writer: mysql, postgres, sqlite;
    migrations::a_wipe_is_not_replicated: mysql, postgres, sqlite;
    migrations::a_flush_that_spares_one_table_is_a_wipe: mysql, postgres;
    migrations::an_interrupted_rebuild_keeps_all_rows: mysql;
    migrations::ddl_during_a_peers_migration_is_kept: mysql;
    migrations::a_deposed_writers_drop_is_overruled: mysql, postgres, sqlite;
    migrations::a_migration_survives_the_loss_of_the_agents_tables: mysql, postgres, sqlite;
    migrations::a_table_under_alter_is_not_taken_for_dropped: mysql;
    neighbours::installing_triggers_causes_no_deadlock: mariadb;
    neighbours::server_limits_do_not_apply_to_the_agent: mysql;
    neighbours::a_key_that_the_stride_fills_is_named: mysql, postgres;
    neighbours::events_and_the_apps_other_databases_are_named: mysql, postgres;
    neighbours::vacuum_causes_no_comparison: sqlite;
    neighbours::a_new_column_is_committed_before_its_rows: postgres;
    neighbours::dumps_and_publications_work: postgres;
    neighbours::a_dropped_scratch_table_stays_dropped: mysql, postgres, sqlite;
    objects::a_film_catalogue_gives_equal_dumps: mysql, postgres, sqlite;
    objects::an_object_that_fails_is_named_and_rows_go_on: mysql, postgres, sqlite;
    objects::a_trigger_with_a_missing_definer_is_not_left_behind: mysql;
    objects::a_link_runs_no_statement_of_the_other_cluster: mysql, postgres, sqlite;
    schemas::a_job_platform_replicates_with_its_cascades: mysql, postgres, sqlite;
    schemas::additions_follow: mysql, postgres, sqlite;
    schemas::concurrent_additions_merge: mysql, postgres, sqlite;
    schemas::destructive_changes_pause_until_accepted: mysql, postgres, sqlite;
    schemas::the_apps_triggers_fire_once: mysql, postgres, sqlite;
    schemas::excluded_tables_stay_local: mysql, postgres, sqlite;
    schemas::copies_and_rebuilds_never_reuse_an_id: mysql, postgres, sqlite;
    schemas::a_new_unique_key_withholds_a_concurrent_duplicate: mysql, postgres, sqlite;
    simulation::random_sql_with_partitions_converges: mysql, postgres, sqlite;
    unseen::the_replica_role_is_captured: postgres;
    unseen::statements_that_bypass_triggers_pause: mysql, postgres;
    unseen::a_cascade_from_an_excluded_table_is_captured_or_named: mysql, postgres, sqlite;
    values::every_ordinary_type_arrives_exactly: mysql, postgres, sqlite;
    values::keys_of_any_type_and_odd_names_work: mysql, postgres, sqlite;
    values::large_values_and_transactions_arrive: mysql, postgres, sqlite;
    values::unsupported_tables_are_named: mysql, postgres, sqlite;
    values::an_open_transaction_is_neither_seen_nor_lost: mysql, postgres, sqlite;
    values::an_enums_error_value_differs_from_its_empty_label: mysql;
    values::legacy_bytes_wait_for_the_upgrade_of_the_head: mysql;
}
