"""Classes use composition, and inheritance only for an is-a relationship."""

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
    """The inheritance depth of a class, counting only the product's own classes."""
    ours = [base for base in kind.__bases__ if base.__module__.startswith("tidefs.")]
    return max((1 + levels_above(base) for base in ours), default=0)


def test_inheritance_is_at_most_one_level_deep():
    """Messages are exempt: their hierarchy distinguishes requests and mutations."""
    towers = [
        f"{kind.__module__}.{kind.__name__}"
        for kind in classes()
        if levels_above(kind) > 1 and not issubclass(kind, Message)
    ]
    assert not towers, "give each part an object of its own, with what it calls as arguments"
