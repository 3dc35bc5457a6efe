"""One directory on a mount in mode coda and on another mount, in which tests cause conflicts."""

import json
import os
from pathlib import Path

from click.testing import CliRunner
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.tests.live_cluster import call
from tidefs.tests.released.source import unpack

LARGE = "0123456789" * 200_000


def contents(directory):
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)): path.read_text() for path in files}


def write(directory, text, *names):
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def save_with_backup(path, text):
    path.rename(f"{path}~")
    path.write_text(text)


class Desk:
    """One directory: ``here`` on a mount in mode coda, ``there`` on a strict mount."""

    def __init__(self, point, here, there):
        self.point, self.here, self.there = point, here, there

    def run(self, command, *arguments, code=0):
        """The output of a command on the mount. It runs in this process, which is faster."""
        words = [*command.split(), str(self.point), *map(str, arguments)]
        done = CliRunner().invoke(tidefs, words, catch_exceptions=False)
        assert done.exit_code == code, done.output
        return done.output

    def leave(self):
        for path in filter(Path.is_file, self.here.rglob("*")):
            path.read_bytes()
        self.run("disconnect")

    def come_back(self):
        CliRunner().invoke(tidefs, ["reconnect", str(self.point)], catch_exceptions=False)
        return self.listed()

    def come_back_denied(self):
        """Reconnect while nothing in the directory is writable."""
        modes = {path: path.stat().st_mode for path in (self.there, *self.there.iterdir())}
        for path, mode in modes.items():
            path.chmod(mode & 0o555)
        listed = self.come_back()
        for path, mode in modes.items():
            path.chmod(mode)
        return listed

    def listed(self):
        found = json.loads(self.run("conflicts list", "--json"))["conflicts"]
        return {os.path.relpath(f"{self.point}{one['path']}", self.here): one for one in found}

    def copy(self, conflict):
        return Path(f"{self.point}{conflict['ours']}")

    def resolve(self, conflict, *arguments, code=0):
        number = conflict if conflict == "all" else conflict["number"]
        return self.run("conflicts resolve", number, *arguments, code=code)

    def conflict(self, *names):
        """Both sides write these files."""
        write(self.there, "base", *names)
        self.leave()
        write(self.here, "ours", *names)
        write(self.there, "theirs", *names)
        return self.come_back()

    def check(self, files):
        assert contents(self.there) == files
        assert contents(self.here) == files
        assert self.listed() == {}


class ReleasedDesk(Desk):
    """A desk whose mount needs the commands of an earlier release."""

    def __init__(self, point, there, release):
        super().__init__(point, point, there)
        self._release = unpack(release)

    def run(self, command, *arguments, code=0):
        done = call(*command.split(), self.point, *arguments, check=False, release=self._release)
        assert done.returncode == code, done.stderr
        return done.stdout

    def come_back(self):
        call("reconnect", self.point, check=False, release=self._release)
        return self.listed()
