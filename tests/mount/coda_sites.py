"""An offline laptop and an office machine, on real mounts."""

import json
import os
import subprocess
from contextlib import contextmanager

ENVIRONMENT = {
    **{f"GIT_{who}_{what}": "a" for who in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")},
    "GIT_CONFIG_GLOBAL": os.devnull,
    "HGRCPATH": "",
    "HGUSER": "a",
    "HOME": os.devnull,
    "PATH": os.environ["PATH"],
}


def shell(directory, script):
    done = subprocess.run(
        ["sh", "-ec", script],
        cwd=directory,
        env=ENVIRONMENT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, (directory, script, done.stdout, done.stderr)
    return done.stdout


class Sites:
    """A laptop in mode coda, and a strict mount in the office."""

    def __init__(self, cluster, stage):
        self.cluster = cluster
        self.office = cluster.mount("office")
        self.laptop = cluster.mount("laptop", "--mode", "coda", "-o", f"cache_dir={stage}/cache")

    def leave(self, laptop=None):
        for command in (("hoard", "add", "--recursive"), ("hoard", "walk"), ("disconnect",)):
            self.cluster.call(*command, laptop or self.laptop)

    def come_back(self):
        """Reconnect the laptop; return the paths that are in conflict."""
        self.cluster.call("reconnect", self.laptop)
        listed = self.cluster.call("conflicts", "list", self.laptop, "--json").stdout
        return [one["path"] for one in json.loads(listed)["conflicts"]]


@contextmanager
def running(command, directory, **options):
    """Run a program that prints a line after its work, and exits at the end of its input."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=directory, **pipes, **options) as process:
        try:
            assert process.stdout.readline(), command
            yield
        finally:
            process.stdin.close()
