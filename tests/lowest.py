"""Prints the lower bounds of setup.cfg as exact versions, for ``pip install --constraint``."""

import configparser
import sys
from pathlib import Path


def lowest_versions(*extras):
    """The requirements of the product and of these extras, each pinned to its lower bound."""
    config = configparser.ConfigParser()
    config.read(Path(__file__).parents[1] / "setup.cfg")
    lists = [config["options.extras_require"][extra] for extra in extras]
    lines = "\n".join([config["options"]["install_requires"], *lists]).splitlines()
    unbounded = [line for line in lines if line and ">=" not in line]
    if unbounded:
        raise ValueError(f"setup.cfg declares no lower bound for {unbounded}")
    return [line.replace(">=", "==", 1) for line in lines if line]


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in lowest_versions(*sys.argv[1:]))
