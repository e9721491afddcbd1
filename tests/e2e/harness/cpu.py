"""A machine's share of the CPU time, with either version of cgroups."""

import os
import tempfile
from pathlib import Path

from harness.support import run, wait

# The kernel's default period for a limit, in microseconds.
PERIOD = 100_000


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

    def set_limit(self, cores: float | None) -> None:
        """`None` lifts the limit."""
        quota = cores and round(cores * PERIOD)
        if self.legacy:
            (self.legacy / "cpu.cfs_quota_us").write_text(str(quota or -1))
        else:
            (self._unified / "cpu.max").write_text(f"{quota or 'max'} {PERIOD}")

    def close(self) -> None:
        if self.legacy:
            wait(os.rmdir, self.legacy)
