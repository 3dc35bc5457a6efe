"""Classes are composed of others, and inherit only where one *is* another."""

import importlib
from pathlib import Path

from tidefs.fs.messages.base import Message
from tidefs.tests.tidy.packages import ROOT, packages


def classes():
    """Every class of the product."""
    for package in packages():
        directory = ROOT.joinpath(*package.split(".")[1:])
        for path in sorted(Path(directory).glob("*.py")):
            if path.stem.startswith("__"):
                continue
            module = importlib.import_module(f"{package}.{path.stem}")
            for found in vars(module).values():
                if isinstance(found, type) and found.__module__ == module.__name__:
                    yield found


def levels_above(kind):
    """The length of the longest line of our own classes from which it inherits."""
    ours = [base for base in kind.__bases__ if base.__module__.startswith("tidefs.")]
    return max((1 + levels_above(base) for base in ours), default=0)


def test_no_class_is_a_slice_of_a_tower():
    """Messages are sorted into kinds: requests, and changes among them."""
    towers = [
        f"{kind.__module__}.{kind.__name__}"
        for kind in classes()
        if levels_above(kind) > 1 and not issubclass(kind, Message)
    ]
    assert not towers, "give each part an object of its own, with what it calls as arguments"
