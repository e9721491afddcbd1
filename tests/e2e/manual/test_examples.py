"""Checks of the whole manual that need no cluster: its links, commands and settings."""

import re
import shlex
import subprocess
from urllib.parse import unquote

import pytest

from harness.nodes import AGENT
from harness.steps.manual import Page, without_comment
from harness.support import REPOSITORY, run

DOCS = REPOSITORY / "agent/docs"
PAGES = [REPOSITORY / "README.md", *sorted(DOCS.rglob("*.md"))]
# The path and the tasks, in both languages, and the references that continue the path's pages.
PATH = [page for page in PAGES if page.parent.name in ("docs", "zh")]
PATH += [DOCS / f"reference/{name}-reference.md" for name in ("address", "alerts")]


def prose(page):
    return re.sub(r"^ *(```|~~~).*?^ *\1", "", page.read_text(), flags=re.M | re.S)


def anchors(page):
    """The anchors that GitHub gives to the headings."""
    headings = re.findall(r"^#+ (.*)", prose(page), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(page):
    for link in re.findall(r"\]\((?!\w+:)([^)\s]+)\)", prose(page)):
        path, _, anchor = unquote(link).partition("#")
        yield (page.parent / path if path else page).resolve(), anchor


def test_every_link_leads_to_a_file_and_to_a_heading():
    broken = [
        f"{page.name}: {target}#{anchor}"
        for page in PAGES
        for target, anchor in links(page)
        if not target.exists() or anchor and anchor not in anchors(target)
    ]
    assert not broken


def test_an_index_lists_every_page():
    indexes = DOCS / "README.md", DOCS / "quick-start.zh.md"
    listed = {target for index in indexes for target, _ in links(index)}
    assert {page.resolve() for page in DOCS.rglob("*.md")} - listed <= {indexes[0].resolve()}


def test_the_pages_that_programs_name_exist():
    found = run("git", "-C", REPOSITORY, "grep", "-ohE", r"[a-z/-]+\.md in the manual")
    names = {line.split()[0] for line in found.splitlines()}
    assert names and not [name for name in names if not (DOCS / name).exists()]


def test_the_commands_of_the_path_have_only_flags_that_exist():
    """The parser stops at `--help`, and before that refuses what it does not know."""
    examples = {example for page in PATH for example in Page(page).examples}
    pattern = r"(?:sudo )?basic-agent ((?:[^|<>;&\n\\]|\\\n)*)"
    commands = [re.match(pattern, without_comment(example)) for example in examples]
    commands = {command[1].replace("\\\n", " ") for command in commands if command}
    assert len(commands) > 40
    for command in commands:
        words = shlex.split(command, comments=True)
        own = words[: words.index("--")] if "--" in words else words
        assert "Usage:" in run(AGENT, *own, "--help"), command


@pytest.mark.parametrize("page", PATH, ids=lambda page: str(page.relative_to(DOCS)))
def test_the_settings_of_the_path_are_known(page, tmp_path):
    """A table may lack a file that it names, or a key that an earlier step has written."""
    for block in re.findall(r"```toml\n(.*?)```", page.read_text(), re.S):
        (tmp_path / "basic-agent.toml").write_text(block)
        check = (AGENT, "config", "check")
        said = subprocess.run(check, cwd=tmp_path, capture_output=True, text=True).stderr
        assert not re.search("unknown|is not|not valid", said), f"{block}\n{said}"
