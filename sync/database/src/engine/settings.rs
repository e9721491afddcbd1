//! The servers' settings on which replication, recovery and durability depend. No IO.
//!
//! `agent/docs/reference/primary-settings.md` lists them for operators.

use basic_database_types::{Code, Error};

use self::Product::{Mariadb, Mysql, Postgres};
use self::Rule::{Forced, Refused, Required};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Product {
    /// PostgreSQL of this major version.
    Postgres(u32),
    Mariadb,
    Mysql,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Rule {
    /// The agent passes this value as an option, and sets it again if it is changed at run time.
    Forced(&'static str),
    /// The server is not used with any other value.
    Required(&'static str),
    /// The server is not used with this value.
    Refused(&'static str),
}

type Table = &'static [(&'static str, Rule)];

const POSTGRES: Table = &[
    // A commit is on two disks before it returns.
    ("synchronous_commit", Forced("on")),
    ("fsync", Forced("on")),
    ("full_page_writes", Forced("on")),
    ("data_sync_retry", Forced("off")),
    ("ignore_invalid_pages", Forced("off")),
    // With 0, a standby confirms nothing.
    ("wal_receiver_status_interval", Forced("10")),
    ("wal_level", Refused("minimal")),
    ("max_wal_senders", Refused("0")),
    // The agent observes standbys, and decides what runs after a crash.
    ("hot_standby", Forced("on")),
    ("restart_after_crash", Forced("off")),
    // A standby takes the log from the writer alone. An archive may hold that of a deposed writer.
    ("restore_command", Forced("")),
    ("archive_cleanup_command", Forced("")),
    ("recovery_end_command", Forced("")),
    ("primary_slot_name", Forced("")),
    ("wal_retrieve_retry_interval", Forced("100")),
    // A standby applies the whole log, without delay.
    ("recovery_min_apply_delay", Forced("0")),
    ("recovery_target", Forced("")),
    ("recovery_target_lsn", Forced("")),
    ("recovery_target_name", Forced("")),
    ("recovery_target_time", Forced("")),
    ("recovery_target_xid", Forced("")),
    ("recovery_target_timeline", Forced("latest")),
    // pg_rewind needs the hints.
    ("wal_log_hints", Forced("on")),
];
const POSTGRES_BEFORE_16: Table = &[("promote_trigger_file", Forced(""))];

/// Semi-synchronous replication must never time out, and must wait before a commit is visible.
const MARIADB: Table = &[
    ("rpl_semi_sync_master_wait_point", Forced("AFTER_SYNC")),
    ("rpl_semi_sync_master_timeout", Forced("4294967295")),
    ("rpl_semi_sync_master_wait_no_slave", Forced("ON")),
    ("rpl_semi_sync_slave_delay_master", Forced("OFF")),
    ("log_slave_updates", Forced("ON")),
    ("gtid_strict_mode", Forced("ON")),
    // A standby applies every change as it is, or stops.
    ("slave_skip_errors", Forced("OFF")),
    ("slave_exec_mode", Forced("STRICT")),
    ("slave_run_triggers_for_rbr", Forced("NO")),
    ("slave_max_allowed_packet", Forced("1073741824")),
    ("replicate_events_marked_for_skip", Forced("REPLICATE")),
    ("gtid_ignore_duplicates", Forced("OFF")),
    ("read_binlog_speed_limit", Forced("0")),
    ("init_slave", Forced("")),
    // The relay reads the standby's packets.
    ("slave_compressed_protocol", Forced("OFF")),
    ("wsrep_on", Refused("ON")),
];
const MYSQL: Table = &[
    ("rpl_semi_sync_source_wait_point", Forced("AFTER_SYNC")),
    ("rpl_semi_sync_source_timeout", Forced("4294967295")),
    ("rpl_semi_sync_source_wait_no_replica", Forced("ON")),
    ("rpl_semi_sync_source_wait_for_replica_count", Forced("1")),
    ("log_replica_updates", Forced("ON")),
    ("enforce_gtid_consistency", Forced("ON")),
    ("gtid_mode", Forced("ON")),
    // A position names only the last transaction.
    ("replica_preserve_commit_order", Forced("ON")),
    ("binlog_order_commits", Forced("ON")),
    ("binlog_error_action", Forced("ABORT_SERVER")),
    ("replica_skip_errors", Forced("OFF")),
    ("replica_exec_mode", Forced("STRICT")),
    ("replica_max_allowed_packet", Forced("1073741824")),
    ("init_replica", Forced("")),
    ("replica_compressed_protocol", Forced("OFF")),
    // The agent creates its account on standbys too.
    ("super_read_only", Forced("OFF")),
    ("group_replication_start_on_boot", Refused("ON")),
];
const MARIADB_AND_MYSQL: Table = &[
    ("sync_binlog", Forced("1")),
    ("innodb_flush_log_at_trx_commit", Forced("1")),
    ("innodb_flush_method", Refused("nosync")),
    ("innodb_flush_method", Refused("littlesync")),
    ("innodb_force_recovery", Required("0")),
    ("innodb_read_only", Required("OFF")),
    ("binlog_format", Forced("ROW")),
    // The relay log holds confirmed commits, so a restart must keep it.
    ("relay_log_recovery", Forced("OFF")),
    ("relay_log_purge", Forced("ON")),
    ("relay_log_space_limit", Forced("0")),
];

/// The settings of one product.
pub(super) fn rules(product: Product) -> impl Iterator<Item = (&'static str, Rule)> {
    let tables = match product {
        Postgres(..16) => [POSTGRES, POSTGRES_BEFORE_16],
        Postgres(_) => [POSTGRES, &[]],
        Mariadb => [MARIADB, MARIADB_AND_MYSQL],
        Mysql => [MYSQL, MARIADB_AND_MYSQL],
    };
    tables.into_iter().flatten().copied()
}

/// The server's options for the forced settings.
pub(super) fn options(product: Product) -> impl Iterator<Item = String> {
    rules(product).filter_map(|(name, rule)| match rule {
        Forced(value) => Some(format!("--{name}={value}")),
        _ => None,
    })
}

/// The names, for `IN (...)`.
pub(super) fn names(product: Product) -> String {
    Vec::from_iter(rules(product).map(|(name, _)| format!("'{name}'"))).join(", ")
}

/// The rule that an effective value breaks.
pub(super) fn broken_rule(product: Product, name: &str, value: &str) -> Option<Rule> {
    let is = |other: &str| value.eq_ignore_ascii_case(other) || value.is_empty() && other == "OFF";
    let mut own = rules(product).filter_map(|(known, rule)| (known == name).then_some(rule));
    own.find(|rule| match rule {
        Forced(wanted) | Required(wanted) => !is(wanted),
        Refused(unwanted) => is(unwanted),
    })
}

/// The error for a server that cannot be used.
pub(super) fn refusal(name: &str, value: &str) -> Error {
    let message = format!(
        "the server has {name} = {value}, with which its commits cannot be replicated safely"
    );
    Error::new(Code::Invalid, message).next(
        "remove that from the server's settings, also from persisted ones, and from [database] command",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effective_values_are_compared_as_the_servers_print_them() {
        assert_eq!(broken_rule(Mariadb, "slave_skip_errors", ""), None);
        assert_eq!(broken_rule(Mysql, "binlog_format", "row"), None);
        assert_eq!(broken_rule(Mysql, "sync_binlog", "0"), Some(Forced("1")));
        assert!(broken_rule(Mysql, "innodb_force_recovery", "3").is_some());
        assert!(broken_rule(Postgres(15), "max_wal_senders", "0").is_some());
        assert_eq!(broken_rule(Postgres(15), "max_wal_senders", "10"), None);
    }

    #[test]
    fn the_manual_names_every_setting() {
        let manual = include_str!("../../../../agent/docs/reference/primary-settings.md");
        for (name, _) in [Postgres(15), Mariadb, Mysql].into_iter().flat_map(rules) {
            assert!(manual.contains(&format!("`{name}")), "{name}");
        }
    }
}
