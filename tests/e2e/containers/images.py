"""The images that `images.sh` makes, in the cache that all hosts read."""

import os
from pathlib import Path

from harness.support import run

HERE = Path(__file__).parent
CACHE = Path(os.environ["CONTAINER_CACHE"])


def make_files(*names):
    run(HERE / "images.sh", CACHE, *names)


def import_options(name):
    """What an engine's `import` needs besides the image's files."""
    return [f"--change={it}" for it in (CACHE / f"{name}.changes").read_text().splitlines()]
