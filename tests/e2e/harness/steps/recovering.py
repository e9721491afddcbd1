"""The loss of the only host, and its return with `init --recover`."""

import shutil

from harness.nodes import ITEMS
from harness.steps.backups import restorable_moment
from harness.support import run, wait


def lose_and_recover(hosts, engine, directory, continuous):
    old = hosts[0]
    store = directory / "backups"
    key = directory / "backup.key"
    uploads = directory / "uploads"
    recovery_key = directory / "recovery.key"
    key.touch(0o600)
    key.write_text("k" * 32)
    uploads.mkdir()
    old.settings["app"]["directories"] = [str(uploads)]
    old.settings["collections.notes"] = {"document_max": "1KiB"}
    backup = {"dir": str(store), "key_file": str(key), "interval": "3s", "continuous": continuous}
    old.settings["backup"] = backup
    hosts.start(*ITEMS, nodes=1)
    (directory / "env").write_text("PASSWORD=swordfish\n")
    old.cli("config set web/app.env --secret", directory / "env")
    (uploads / "note").write_text("kept")
    recovery_key.write_text(old.cli("backup recovery-key"))
    known = set(store.glob("*.backup"))
    # The first new backup may have begun before the changes above.
    wait(lambda: len(set(store.glob("*.backup")) - known) >= 2)
    names = ["apple", "pear"]
    if continuous:
        old.kill()
        backup["interval"] = "1day"
        old.start()
        hosts.wait_ready([old])
        insert = "INSERT INTO items (name) VALUES ('plum')"
        (old.each if engine == "sqlite" else old.db.sql)(insert)
        names.append("plum")
        restorable_moment(old)

    old.kill()
    for lost in (key, old.config, directory / "peer.secret"):
        lost.unlink()
    for lost in (uploads, old.data):
        shutil.rmtree(lost)
    if engine == "sqlite":
        for lost in old.db.path.parent.glob(f"{old.db.path.name}*"):
            lost.unlink()
    else:
        shutil.rmtree(old.store.data_dir)

    def recover(*arguments, key=recovery_key, code=1):
        own = f"--id n9 --peer-listen {old.address}:{old.peer} --data-dir {old.data}"
        return old.cli(f"init {own} --key-file {key} --recover", *arguments, code=code)

    (wrong := directory / "wrong.key").write_text("w" * 32)
    assert "key" in recover(store, "--yes", key=wrong, code=2)
    assert "there is no backup" in recover(old.config.parent, "--yes")
    assert "continuous backup" in recover(store, "--yes", "--at", "2001-01-01T00:00:00Z")
    assert "--yes" in recover(store)
    assert not old.config.exists() and not old.data.exists()

    assert recover(store, "--yes", code=0).startswith("ba1")
    with old.network:
        old.start_app()
        old.agent.start(old.binary, "run", "--config", old.config)
    wait(lambda: old.get("/readyz").expect(200))
    assert [name for (name,) in old.db.sql("SELECT name FROM items ORDER BY name")] == names
    assert (uploads / "note").read_text() == "kept"
    assert old.cli("config get web/app.env --reveal") == "PASSWORD=swordfish\n"
    assert "[collections.notes]" in old.config.read_text()
    own = wait(lambda: next(store.glob("n9-*.backup")))
    key.touch(0o600)
    key.write_text("k" * 32)
    assert "the database" in run(old.binary, "backup", "verify", own, "--key-file", key)
