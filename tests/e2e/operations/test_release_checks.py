"""The selection of `scripts/soak release` must keep up with the parts and the tests."""

import re
import shlex

from harness.support import REPOSITORY, SCRIPTS, run

LINES = [
    words
    for line in (SCRIPTS / "release-checks.txt").read_text().splitlines()
    if (words := shlex.split(line, comments=True))
]


def test_every_part_has_a_line():
    usage = run(SCRIPTS / "soak", "--help").partition("Options:")[0]
    # `snapshots` rewrites files of the repository, which the checks of a release must not do.
    parts = set(re.findall(r"^  ([a-z-]+)", usage, re.M)) - {"all", "release", "snapshots"}
    assert {words[0] for words in LINES} == parts


def test_every_named_test_exists():
    """pytest accepts `-k 'a or b'` as long as one of the two matches."""
    sources = "".join(path.read_text() for path in (REPOSITORY / "tests/e2e").glob("*/*.py"))
    names = re.findall(r"\btest_\w+", str(LINES))
    assert names and [name for name in names if f"def {name}" not in sources] == []
