"""A laptop that a mount treats as a separate machine."""

import os
import subprocess

from tidefs.tests.capabilities import require
from tidefs.tests.live_cluster import COMMAND_TIMEOUT_S, TIDEFS

AS_ANOTHER = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"']


class Laptop:
    """A machine with a host name of its own, so that its mount uses TCP."""

    def __init__(self, directory, name):
        require("namespaces")
        self.name = name
        self.directory = directory / name
        self.point = self.directory / "files"
        self.point.mkdir(parents=True)

    def mount(self, release, source, *options):
        """Run ``tidefs mount``. ``release`` is the directory of a release, or None for this
        tree."""
        path = {} if release is None else {"PYTHONPATH": str(release)}
        variables = "XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME"
        homes = dict.fromkeys(variables, str(self.directory))
        done = subprocess.run(
            [*AS_ANOTHER, self.name, *TIDEFS, "mount", source, self.point, *options],
            env={**os.environ, **homes, **path},
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
