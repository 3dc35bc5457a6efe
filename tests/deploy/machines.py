"""Machines with TideFS, as network namespaces: all that is done there are `tidefs` commands."""

import os
import subprocess

from tidefs.tests.conftest import TIDEFS


class Machine:
    """One namespace, with a host name of its own: else its programs would use Unix sockets."""

    def __init__(self, net, name, folder):
        self.net = net
        self.name = name
        self.folder = folder / name
        self.folder.mkdir()

    def tidefs(self, *words, check=True):
        command = ["unshare", "--uts", "sh", "-c", f'hostname {self.name}; exec "$@"', "sh"]
        done = subprocess.run(
            self.net.inside(self.name, *command, *TIDEFS, *map(str, words)),
            env={**os.environ, "XDG_CONFIG_HOME": str(self.folder)},
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )
        said = done.stdout + done.stderr
        assert "Traceback" not in said, said
        assert done.returncode == 0 or not check, said
        return done


def fails(work):
    """Whether something that needs the servers fails."""
    try:
        work()
    except OSError:
        return True
    return False
