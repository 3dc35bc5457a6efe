"""A machine for the set-up script, with only the programs that a test provides."""

import shutil
import subprocess
import sys

from tidefs.tests.tidy.packages import ROOT

SCRIPT = ROOT / "deploy" / "system-packages"
BASICS = ["sh", "env", "mktemp", "tail", "rm", "dirname", "ln"]


class Machine:
    """A PATH with only the programs that the test provides."""

    def __init__(self, directory):
        self.directory = directory / "bin"
        self.directory.mkdir()
        self.log = directory / "apt-log"
        for name in BASICS:
            (self.directory / name).symlink_to(shutil.which(name))
        (self.directory / "true").symlink_to(shutil.which("true"))
        self.put("id", "#!/bin/sh\necho 0\n")

    def put(self, name, text):
        """Add a stub program to the PATH."""
        path = self.directory / name
        path.unlink(missing_ok=True)
        path.write_text(text)
        path.chmod(0o755)

    def set_up(self, *extras, python=sys.executable):
        """Run the script."""
        return subprocess.run(
            [SCRIPT, *extras],
            env={"PATH": str(self.directory), "PYTHON": python},
            capture_output=True,
            text=True,
            check=False,
        )
