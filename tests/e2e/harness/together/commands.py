"""A command that runs in the background, and whose output can be read while it runs."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from harness.support import TIMEOUT

COMMAND_TIMEOUT = 5 * TIMEOUT


class Command:
    """It has no terminal. `words` begin with `nsenter`, whose only child is the program."""

    def __init__(self, words: Sequence[str], stdin: str = "") -> None:
        # Standard output and standard error.
        self.lines: list[str] = []
        self.began = time.time()
        self.last_output = self.began
        self.has_timed_out = False
        self._process = subprocess.Popen(
            words,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
        )
        self._reader = threading.Thread(target=self._communicate, args=[stdin], daemon=True)
        self._reader.start()

    @property
    def code(self) -> int | None:
        """None while it runs."""
        return self._process.poll()

    @property
    def text(self) -> str:
        return "".join(self.lines)

    def wait(self, timeout: float = COMMAND_TIMEOUT) -> "Command":
        """Kills it after the timeout."""
        try:
            self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            self.has_timed_out = True
            self.kill()
            self._process.wait(TIMEOUT)
        # A process that it has left behind may keep the pipe open.
        self._reader.join(5)
        return self

    def expect(self, code: int = 0) -> str:
        """Waits for this exit code, and returns the output."""
        assert self.wait().code == code, f"exit code {self.code}:\n{self.text}"
        return self.text

    def kill(self) -> bool:
        """Sends SIGKILL, and returns whether it was still running."""
        pid = self._process.pid
        with suppress(OSError, ValueError):
            if self.code is None:
                # `nsenter` must stay, or nobody in the machine would reap the program.
                [child] = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
                os.kill(int(child), signal.SIGKILL)
                return True
        return False

    def _communicate(self, stdin: str) -> None:
        assert self._process.stdin and self._process.stdout
        with suppress(BrokenPipeError), self._process.stdin as pipe:
            pipe.write(stdin)
        with self._process.stdout as pipe:
            for line in pipe:
                self.lines.append(line)
                self.last_output = time.time()
