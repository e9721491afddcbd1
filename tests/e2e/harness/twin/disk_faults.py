"""Disks that are full, read-only or slow."""

import errno
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from apps.order_shop import UPLOADS
from harness.faults.primary import delayed_syncs
from harness.support import MIB, repeating, run
from harness.twin.scene import Injection, Scene, changed, on_each
from harness.twin.sites import SiteHost

ROWS = {"postgres": "generate_series(1, 20000) AS seq", "mariadb": "seq_1_to_20000"}
IMPORT = """DROP TABLE IF EXISTS articles;
CREATE TABLE articles (id INT PRIMARY KEY, description TEXT);
INSERT INTO articles SELECT seq, REPEAT('x', 200) FROM {rows};"""
# A mount reaches the services' namespaces with the flags that it has at first. So this one is a
# copy of a mount that is read-only already.
MOUNT_READ_ONLY = f"""mkdir -p /run/read-only
mount --bind --make-private -o ro {UPLOADS} /run/read-only
mount --bind /run/read-only {UPLOADS}
umount /run/read-only"""


def standbys_full(scene: Scene) -> Injection:
    return on_each(scene.standbys, _full)


@contextmanager
def standbys_full_with_import(scene: Scene) -> Iterator[None]:
    """The standbys' servers cannot apply the import within the space that they have allocated."""
    statements = IMPORT.format(rows=ROWS[scene.writer.engine])
    # The import's result is awaited only once the disks have space again.
    with ExitStack() as later, standbys_full(scene):
        later.enter_context(scene.running_sql("the import", statements))
        yield


def all_full(scene: Scene) -> Injection:
    return on_each(scene.everyone, _full)


def no_inodes(scene: Scene) -> Injection:
    return on_each(scene.writers, _without_inodes)


def uploads_read_only(scene: Scene) -> Injection:
    return on_each(scene.writers, changed, MOUNT_READ_ONLY, f"umount --lazy {UPLOADS}")


def slow_fsync(scene: Scene) -> Injection:
    return on_each(scene.writers, lambda host: delayed_syncs(host, 3, host.directory / "syncs.log"))


def _full(host: SiteHost) -> Injection:
    def append(directory: str) -> None:
        with Path(directory, "filler").open("ab", buffering=0) as file:
            file.write(bytes(MIB))

    disk = os.statvfs(host.disk)
    used = (disk.f_blocks - disk.f_bfree) * disk.f_frsize
    return _exhausted(host, f"size={used + 64 * MIB}", append)


def _without_inodes(host: SiteHost) -> Injection:
    disk = os.statvfs(host.disk)
    limit = f"nr_inodes={disk.f_files - disk.f_ffree + 500}"
    return _exhausted(host, limit, lambda directory: tempfile.mkdtemp(dir=directory))


@contextmanager
def _exhausted(host: SiteHost, limit: str, consume: Callable[[str], object]) -> Iterator[None]:
    """Shrinks the host's tmpfs, and keeps consuming whatever is free or becomes so."""

    def fill() -> None:
        try:
            while True:
                consume(directory)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise

    disk = os.statvfs(host.disk)
    original = f"nr_blocks={disk.f_blocks},nr_inodes={disk.f_files}"
    run("mount", "--options-mode=ignore", "-o", f"remount,{limit}", host.disk)
    try:
        with tempfile.TemporaryDirectory(dir=host.disk) as directory, repeating(fill):
            yield
    finally:
        run("mount", "--options-mode=ignore", "-o", f"remount,{original}", host.disk)
