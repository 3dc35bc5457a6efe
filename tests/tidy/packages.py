"""Print the arguments for mypy: each package that setup.cfg lists.

With `-p tidefs`, mypy would also descend into the virtual environment and the build directory,
which are below the package root.
"""

import configparser
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def packages() -> list[str]:
    """Every package that setup.cfg lists, in its order."""
    config = configparser.ConfigParser()
    config.read(ROOT / "setup.cfg")
    return config["options"]["packages"].split()


if __name__ == "__main__":
    rooms = [name for name in packages() if name.count(".") == 1]
    sys.stdout.write(
        " ".join(["-m tidefs", "-m tidefs.admin", *(f"-p {space}" for space in rooms)]) + "\n"
    )
