"""No silent wiring: a component of a client or server gets its callbacks as required arguments, so
that a forgotten connection is a type error or an exception."""

import ast
import re

import pytest

from .source import FUNCTIONS, modules, nodes

ALLOWED = {
    "_Runner.do": "the function of the current run, not a collaborator",
    "Future.cancelled": "belongs to one request",
    "Future._at_end": "belongs to one request",
    "Container.on_deleted": "exists while the kernel uses the file for passthrough",
    "Dispatcher.divert": "exists while inotify events are replayed",
    "Dispatcher.nursery": "exists while the driver serves; an earlier use raises",
    "Dispatcher.outliving": "exists while the driver serves; an earlier use raises",
    "DiskSet._tasks": "exists while it runs; an earlier use raises",
    "Mover._tasks": "exists while it runs; an earlier use raises",
    "OpenDisk._tasks": "exists while it runs; an earlier use raises",
    "Rereplicator._copies": "exists while it runs; an earlier use raises",
    "History.put": "the constructor assigns it",
    "History.delete": "the constructor assigns it",
    "ReadyLoop.follow": "exists while this member leads",
    "Ancestry.may_search": "a condition of one query",
    "Peer.on_open": "only accepted connections have it",
    "TlsNetwork.admits": "an anonymous connection has none",
    "IdentityNetwork.admits": "needs the state, which a metaserver loads after it listens",
}


def is_callback(annotation: ast.expr | None) -> bool:
    return annotation is not None and bool(re.match(r"'?Callable\b", ast.unparse(annotation)))


def is_constant_function(value: ast.expr | None) -> bool:
    """Whether an expression is a lambda that uses no name."""
    return isinstance(value, ast.Lambda) and not any(
        isinstance(node, ast.Name) for node in ast.walk(value.body)
    )


def placeholders(kind: ast.ClassDef) -> list[str]:
    """The callbacks that a class lets its builder omit, or assign later."""
    found = [
        ast.unparse(field.target)
        for field in kind.body
        if isinstance(field, ast.AnnAssign) and is_constant_function(field.value)
    ]
    for method in kind.body:
        if isinstance(method, FUNCTIONS) and method.name == "__init__":
            found += of_constructor(method)
    return [f"{kind.name}.{name}" for name in found]


def of_constructor(method):
    given = method.args
    for parameter, default in (
        *zip(reversed(given.args), reversed(given.defaults), strict=False),
        *zip(given.kwonlyargs, given.kw_defaults, strict=True),
    ):
        if is_constant_function(default) or (default and is_callback(parameter.annotation)):
            yield parameter.arg
    known = {parameter.arg for parameter in (*given.args, *given.kwonlyargs)}
    for node in ast.walk(method):
        match node:
            case ast.Assign([ast.Attribute(attr=name)], value) if is_constant_function(value):
                yield name
            case ast.AnnAssign(ast.Attribute(attr=name), _, None):
                yield name
            case ast.AnnAssign(ast.Attribute(attr=name), annotation, value):
                used = {one.id for one in ast.walk(value) if isinstance(one, ast.Name)}
                if is_constant_function(value) or (is_callback(annotation) and not used & known):
                    yield name


def test_no_callback_has_a_placeholder():
    found = [
        f"{module}: {name}"
        for package in ("client", "metaserver", "chunkserver", "fs")
        for module in modules(package)
        if not module.startswith("client/api/")  # its callbacks are optional arguments of users
        for node in nodes(module)
        if isinstance(node, ast.ClassDef)
        for name in placeholders(node)
        if name not in ALLOWED
    ]
    assert found == [], "pass each to the constructor, without a default"


@pytest.mark.parametrize(
    "body",
    [
        "def __init__(self): self.done = lambda: None",
        "def __init__(self): self.done: Callable[[], None] | None = None",
        "def __init__(self): self.done: Callable[[], None] = nothing",
        "def __init__(self): self.done: Done",
        "def __init__(self, done=lambda: False): ...",
        "def __init__(self, *, done: Callable[[], None] | None = None): ...",
        "done: Done = lambda: None",
    ],
)
def test_each_kind_of_placeholder_is_found(body):
    assert placeholders(ast.parse(f"class Part:\n {body}").body[0]) == ["Part.done"]
