"""A machine's share of the CPU time, with either version of cgroups."""

import os
import tempfile
from pathlib import Path

from harness.support import run, wait


class CpuShare:
    """`unified` is the machine's cgroup of version 2, which it enters in any case."""

    def __init__(self, unified: Path) -> None:
        options = ("--types=cgroup", "--options=cpu", "--first-only", "-no", "TARGET")
        legacy = run("findmnt", *options, code=None).strip()
        self._unified = unified
        # The further cgroup that the machine must enter, where version 1 has the controller.
        self.legacy = Path(tempfile.mkdtemp(prefix="basic-test-", dir=legacy)) if legacy else None

    def set_weight(self, weight: int) -> None:
        """A session outside any cgroup has the weight 1, however many threads it runs."""
        if self.legacy:
            (self.legacy / "cpu.shares").write_text(str(1024 * weight))
        else:
            (self._unified / "cpu.weight").write_text(str(100 * weight))

    def close(self) -> None:
        if self.legacy:
            wait(os.rmdir, self.legacy)
