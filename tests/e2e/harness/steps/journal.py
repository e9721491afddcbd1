"""Records where apps and jobs run, and whether two copies overlap."""

from harness.support import run


class Journal:
    """A directory, common to all hosts, in which their apps and jobs record what they do."""

    def __init__(self, directory):
        self.path = directory / "journal"
        self.path.mkdir()
        self.path.chmod(0o777)

    def script(self, text, *arguments):
        return ["sh", "-c", f'cd "$0"; {text}', str(self.path), *map(str, arguments)]

    def exclusive(self, name, host, *command):
        """Wraps a command, to record each start, and any overlap with another host's copy."""
        return self.script(
            f"exec 9>>{name}.lock; "
            f"flock {name}.guard flock -n 9 || echo {name} on {host.name} >>overlaps; "
            f'echo {host.name} $(id -un) >>{name}; exec "$@"',
            *command,
        )

    def lines(self, name):
        path = self.path / name
        return path.read_text().splitlines() if path.exists() else []

    def is_running(self, name):
        """The probe holds the guard, so that a starting copy does not take it for another copy."""
        probe = 'flock "$0.guard" flock -n "$0.lock" true || echo held'
        return "held" in run("sh", "-c", probe, self.path / name)
