"""The primary topology under faults, with servers' settings drawn from the manuals' lists.

Run by `scripts/soak settings`. Each run keeps all commits, or is refused with a setting's name.
"""

import os
import random

import pytest

from harness import faults
from harness.engines import SERVERS
from harness.faults.primary import inflict, kill_host, power_cut
from harness.steps.history import SCHEMA, History
from harness.steps.observing import wait_refusal

pytestmark = pytest.mark.engines(*SERVERS)
DRAWN = 8

POSTGRES = """synchronous_commit=off synchronous_commit=local fsync=off full_page_writes=off
    wal_level=logical wal_compression=on wal_log_hints=off wal_recycle=off wal_init_zero=off
    wal_writer_delay=10s commit_delay=1000 checkpoint_timeout=30s max_wal_size=32MB
    archive_mode=always archive_command=false archive_timeout=5 restore_command=false
    recovery_target=immediate recovery_target_timeline=current recovery_min_apply_delay=1h
    recovery_target_action=shutdown max_replication_slots=0 wal_keep_size=0 wal_sender_timeout=0
    max_slot_wal_keep_size=0 synchronous_standby_names=elsewhere primary_slot_name=gone
    primary_conninfo=port=1 hot_standby=off hot_standby_feedback=on max_standby_streaming_delay=-1
    wal_receiver_status_interval=0 wal_receiver_timeout=0 wal_receiver_create_temp_slot=on
    wal_retrieve_retry_interval=1h track_commit_timestamp=on restart_after_crash=on
    statement_timeout=5s lock_timeout=5s idle_in_transaction_session_timeout=20s
    default_transaction_deferrable=on track_activities=off logging_collector=on""".split()
COMMON = """sync_binlog=0 innodb_flush_log_at_trx_commit=0 binlog_format=STATEMENT
    binlog_row_image=MINIMAL binlog_checksum=NONE max_binlog_size=4096 max_relay_log_size=4096
    relay_log_purge=OFF relay_log_recovery=ON relay_log_space_limit=65536 sync_relay_log=0
    replicate_do_db=other replicate_ignore_db=app replicate_wild_ignore_table=app.%
    replicate_do_table=other.table replicate_rewrite_db=app->other read_only=OFF server_id=1
    binlog_expire_logs_seconds=1 auto_increment_increment=5 innodb_file_per_table=OFF
    transaction_isolation=READ-COMMITTED innodb_flush_method=O_DSYNC skip_name_resolve=ON
    lock_wait_timeout=5 wait_timeout=600 sql_mode=ANSI_QUOTES event_scheduler=ON""".split()
MARIADB = """slave_skip_errors=all slave_exec_mode=IDEMPOTENT slave_compressed_protocol=ON
    slave_parallel_mode=aggressive slave_parallel_threads=0 gtid_domain_id=7 gtid_strict_mode=OFF
    gtid_ignore_duplicates=ON log_bin_compress=ON binlog_commit_wait_count=2 init_rpl_role=SLAVE
    rpl_semi_sync_master_enabled=ON rpl_semi_sync_slave_enabled=ON rpl_semi_sync_master_timeout=1
    rpl_semi_sync_master_wait_point=AFTER_COMMIT slave_net_timeout=1 max_statement_time=5
    read_binlog_speed_limit=1 slave_run_triggers_for_rbr=YES log_slave_updates=OFF""".split()
MYSQL = """replica_skip_errors=all replica_exec_mode=IDEMPOTENT replica_compressed_protocol=ON
    replica_parallel_workers=1 replica_preserve_commit_order=OFF binlog_order_commits=OFF
    binlog_transaction_compression=ON binlog_error_action=IGNORE_ERROR gtid_mode=OFF
    super_read_only=ON replica_net_timeout=1 max_execution_time=5000 log_replica_updates=OFF
    binlog_group_commit_sync_delay=1000 sql_generate_invisible_primary_key=ON""".split()
SETTINGS = {"postgres": POSTGRES, "mariadb": COMMON + MARIADB, "mysql": COMMON + MYSQL}
REFUSED = {"postgres": ["max_wal_senders=0"]} | dict.fromkeys(
    ["mariadb", "mysql"], ["binlog-do-db=other", "binlog-ignore-db=app", "innodb_force_recovery=1"]
)


def configure(host, settings):
    """PostgreSQL gets them in its file. The other servers' options act like their files."""
    if host.db.engine == "postgres":
        lines = ["{} = '{}'\n".format(*each.split("=", 1)) for each in settings]
        with (host.store.data_dir / "postgresql.conf").open("a") as file:
            file.writelines(lines)
    else:
        host.settings["database"]["command"] += [f"--{each}" for each in settings]


@pytest.mark.parametrize("seed", os.environ.get("DATABASE_SEEDS", "1").split(","))
def test_random_settings_lose_no_commit(managed, engine, seed):
    rng = random.Random(f"{seed} {engine}")
    drawn = rng.sample(SETTINGS[engine], DRAWN)
    print(f"repeat with DATABASE_SEEDS={seed} DATABASE_ENGINES={engine}: {drawn}")
    managed[0].store.create(*SCHEMA)
    # A copy brings PostgreSQL's settings along.
    for host in managed[:1] if engine == "postgres" else managed:
        configure(host, drawn)
    managed.start()
    plan = [(kill_host, 0), (faults.cut, 0), (power_cut, 0)]
    inflict(managed, History(seed, timeout=6), rng, plan)
    managed[0].cli("database verify")


@pytest.mark.engines("postgres")
def test_a_copy_needs_no_replication_slot(managed):
    managed[0].store.create(*SCHEMA)
    configure(managed[0], ["max_replication_slots=0"])
    managed.start()
    assert managed[1].own().db.column("SHOW max_replication_slots") == ["0"]


def test_a_setting_that_cannot_be_forced_is_refused_by_name(managed, engine):
    for host, setting in zip(managed, REFUSED[engine], strict=False):
        host.store.create(*SCHEMA)
        configure(host, [setting])
        host.settings["peer"]["seeds"] = []
        host.start()
        wait_refusal(host, setting.split("=")[0])
        host.kill()
