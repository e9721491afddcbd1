"""Gives recorded files their inode numbers again, on a new tmpfs."""

from pathlib import Path


def create_with_inodes(disk, inodes):
    """Creates empty files and directories. Under other numbers they would count as replaced."""
    for name in sorted(inodes, key=inodes.get):
        path = disk / str(inodes[name])
        create, remove = (
            (path.touch, path.unlink) if Path(name).suffix else (path.mkdir, path.rmdir)
        )
        create()
        while path.stat().st_ino < inodes[name]:
            remove()
            create()
        assert path.stat().st_ino == inodes[name], "a new tmpfs must number its inodes in order"
    for name in sorted(inodes):
        (disk / name).parent.mkdir(exist_ok=True)
        (disk / str(inodes[name])).rename(disk / name)
