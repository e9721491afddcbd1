"""Waiting whose timeout is a result, because a check reports it and the run goes on."""

import time
from collections.abc import Callable

from harness.support import TIMEOUT

# For the cluster to serve after a fault, and again for it to have no findings.
RECOVERY_TIMEOUT = 2 * TIMEOUT


def until(condition: Callable[[], object], timeout: float = TIMEOUT, interval: float = 0.3) -> bool:
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True
