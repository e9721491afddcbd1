"""Measures what many tables add to a held response. Run `scripts/bench tables`."""

import statistics
import time

from harness.support import request

REQUESTS = 300


def median_ms(action):
    times = []
    for number in range(REQUESTS):
        start = time.perf_counter()
        action(number)
        times.append(time.perf_counter() - start)
    return 1000 * statistics.median(times)


def measure(node, prefix):
    empty = median_ms(lambda _: request(node.proxy, "/echo", {}).expect(200))
    return empty, median_ms(lambda number: node.register(f"{prefix}{number}").expect(200))


def test_a_post_with_300_tables(cluster):
    cluster.start()
    writer, *_ = cluster.roles()
    few = measure(writer, "few")
    columns = "id AUTO_ID, name VARCHAR(40) UNIQUE, amount INT, note TEXT"
    writer.db.sql(*(f"CREATE TABLE t{number} ({columns})" for number in range(300)))
    writer.db.sql("INSERT INTO t299 (name) VALUES ('last')")
    cluster.wait_rows("SELECT name FROM t299", [("last",)])
    cluster.wait_ready()
    many = measure(writer, "many")
    for name, before, after in zip(("empty POST", "POST with an insert"), few, many, strict=True):
        print(f"\n{name}, p50: {before:.2f} ms, {after:.2f} with 300 tables: {after / before:.2f}x")
