"""`handover` moves the writer by a vote or fails. Only `database writer` overrides the voters."""

import pytest

from harness.cluster import hosts_of
from harness.nodes import ITEMS
from harness.steps.backups import write
from harness.steps.sites import kinds
from harness.stores import FencedRows, primary_store
from harness.support import wait


def names(host):
    return [name for (name,) in host.db.sql("SELECT name FROM items ORDER BY name")]


@pytest.mark.ci_engine("sqlite")
@pytest.mark.parametrize("topology", ["primary", "per-node"])
def test_a_handover_needs_a_vote(engine, directory, topology):
    store = primary_store(engine) if topology == "primary" else FencedRows
    with hosts_of(directory, engine, store) as hosts:
        hosts.start(*ITEMS)
        hosts.wait_redundant()
        writer, other, cut_off = hosts.roles()
        assert "no running node named n9" in writer.cli("handover n9", code=1)
        assert "is already the writer" in other.cli("handover", writer.name)
        with hosts.isolating(cut_off):
            cut_off.wait_unreachable(hosts.without(cut_off))
            assert "cannot reach" in cut_off.cli("handover", cut_off.name, code=1)
            assert "cannot become the writer" in writer.cli("handover", cut_off.name, code=1)
            assert cut_off.status()["writer"] == writer.name
            assert writer.cli("handover") == f"{other.name} is now the writer\n"
            assert writer.get("/v1/audit").json()["items"][0]["node"] == other.name
        hosts.wait_redundant()
        assert hosts.roles()[0] is other


@pytest.mark.ci_engine("sqlite")
def test_writes_that_an_override_has_displaced_are_an_error(engine, directory):
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        hosts.start(*ITEMS)
        hosts.wait_redundant()
        writer, other, cut_off = hosts.roles()
        with hosts.isolating(cut_off):
            cut_off.wait_unreachable(hosts.without(cut_off))
            wait(write, writer, "INSERT INTO items (name) VALUES ('plum')")
            cut_off.cli("database writer --lose-writes", cut_off.name)
        wait(lambda: "database-displaced" in kinds(writer))
        assert ".saved-displaced-" in writer.cli("status", code=1)
        wait(lambda: names(writer) == ["apple", "pear"])
