"""Reads the code blocks of the manual, and types their commands into a terminal."""

import os
import re
import select
import subprocess
import time
from contextlib import suppress
from textwrap import dedent

from harness.support import REPOSITORY, TIMEOUT

OPERATOR = "ann"
# A command with a here-document, or one whose lines a backslash continues.
COMMAND = r"^.*<<'END'\n(?:.*\n)*?END$|^[^#\n](?:.*\\\n)*.*"
CTRL_C = "\x03"
CONFIRMATIONS = {"Type yes to continue:": "yes", "Type yes to test:": "yes", "[y/N]": "y"}


class Page:
    """Each command of a shell block is one example, and so is each script or other block."""

    def __init__(self, path, blocks=None):
        """`blocks` limits the page to its first code blocks."""
        self.path = path
        self.text = (REPOSITORY / path).read_text()
        self.examples = []
        found = re.findall(r"^ *(?:```|~~~)(\w*).*\n((?:.*\n)*?) *(?:```|~~~)", self.text, re.M)
        for language, block in found[:blocks]:
            block = dedent(block)
            if language == "sh" and not block.startswith("#!"):
                self.examples += re.findall(COMMAND, block, re.M)
            else:
                self.examples.append(block)
        self.unused = set(self.examples)

    def example(self, words, replacements=None):
        """The one example that has the words, with its placeholders replaced."""
        matches = [each for each in self.examples if words in each]
        commands = {without_comment(each) for each in matches}
        assert len(commands) == 1, f"{self.path} has {len(commands)} examples with {words!r}"
        text = matches[0]
        self.unused -= {each for each in self.examples if without_comment(each) in commands}
        for placeholder, value in (replacements or {}).items():
            assert placeholder in text, f"{self.path}: no {placeholder!r} in {text!r}"
            text = text.replace(placeholder, value)
        return text

    def skip(self, words):
        """Counts all examples that have the words as used."""
        matches = {each for each in self.examples if words in each}
        assert matches, f"{self.path} has no example with {words!r}"
        self.unused -= matches

    def mentioned(self, command):
        """A command that the page gives within a sentence."""
        assert f"`{command}`" in self.text, f"{self.path} does not mention `{command}`"
        return command


def without_comment(example):
    return re.sub(r"  +# .*", "", example)


def add_operator(machine):
    """The manual's reader is not root, so a command that lacks its `sudo` fails."""
    machine.write("/etc/sudoers.d/operator", "%sudo ALL=(ALL) NOPASSWD: ALL\n")
    machine.sh(f"""useradd --create-home --groups sudo {OPERATOR}
        echo 127.0.1.1 {machine.name} >>/etc/hosts""")


def give(machine, name, text):
    """Puts a private file into the operator's home directory."""
    path = f"/home/{OPERATOR}/{name}"
    machine.write(path, text)
    machine.sh(f"chown {OPERATOR}: {path}; chmod 600 {path}")


def type_in(machine, command, replies=CONFIRMATIONS, code=0):
    """Runs a command as the operator, replies to its prompts, and returns all that it printed."""
    began = time.monotonic()
    deadline = began + 3 * TIMEOUT
    keyboard, terminal = os.openpty()
    # Ctrl-C reaches only the session of the terminal. runuser would kill the command at once.
    account = ("setpriv", f"--reuid={OPERATOR}", f"--regid={OPERATOR}", "--init-groups")
    variables = ("env", f"HOME=/home/{OPERATOR}", f"USER={OPERATOR}")
    shell = ("setsid", "--ctty", "--wait", *account, *variables, "bash", "-ec", f"cd\n{command}")
    child = subprocess.Popen(
        [*machine.enter(), *shell],
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        start_new_session=True,
    )
    os.close(terminal)
    screen = b""
    answered = 0
    try:
        # Reading fails once the command has closed the terminal.
        with suppress(OSError):
            while select.select([keyboard], [], [], max(0, deadline - time.monotonic()))[0]:
                screen += os.read(keyboard, 65536)
                for prompt, reply in replies.items():
                    if prompt.encode() in screen[answered:]:
                        answered = len(screen)
                        os.write(keyboard, (reply if reply == CTRL_C else f"{reply}\n").encode())
        exit_code = child.wait(5)
    finally:
        child.kill()
        os.close(keyboard)
        text = re.sub(r"\r|\x1b\[[\d;]*[A-Za-z]", "", screen.decode(errors="replace"))
        print(f"{machine.name}$ {command}\n{text}[{time.monotonic() - began:.1f} s]")
    assert code in (None, exit_code), f"{machine.name}$ {command}\n{text}"
    return text
