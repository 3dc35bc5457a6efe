"""Machines as network namespaces, operated only through `tidefs` commands."""

import os
import subprocess

from tidefs.tests.live_cluster import TIDEFS


class Machine:
    """A namespace with its own host name, without which its programs would use Unix sockets."""

    def __init__(self, net, name, directory):
        self.net = net
        self.name = name
        self.directory = directory / name
        self.directory.mkdir()
        self.home = self.directory

    def _command(self, words, sees_servers=True):
        apart = [] if sees_servers else ["--pid", "--fork", "--mount-proc"]
        named = ["unshare", "--uts", *apart, "sh", "-c", f'hostname {self.name}; exec "$@"', "sh"]
        return self.net.inside(self.name, *named, *TIDEFS, *map(str, words))

    def _environment(self):
        return {**os.environ, "XDG_CONFIG_HOME": str(self.home)}

    def start(self, *words, output):
        """Start a command that stays in the foreground."""
        command = self._command(words)
        return subprocess.Popen(command, env=self._environment(), stdout=output, stderr=output)

    def tidefs(self, *words, check=True, sees_servers=True):
        """Run a command. All machines share their processes and files, so a command without an
        identity acts as the owner of any cluster whose servers it sees."""
        done = subprocess.run(
            self._command(words, sees_servers),
            env=self._environment(),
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
    """Return whether ``work``, an operation that needs the servers, raises OSError."""
    try:
        work()
    except OSError:
        return True
    return False
