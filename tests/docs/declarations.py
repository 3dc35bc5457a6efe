"""Constants and fields with their docstrings, which Python does not retain at run time."""

import ast
import inspect
import re
from itertools import pairwise
from typing import Any, NamedTuple


class Declaration(NamedTuple):
    name: str
    docstring: str
    section: str
    """The title of the last comment of the form ``# --- Title ---`` above the declaration."""


def declarations(owner: Any) -> list[Declaration]:
    """The assignments in a module or a class, in their order."""
    source = inspect.getsource(owner)
    body = ast.parse(source).body
    if inspect.isclass(owner):
        body = body[0].body
    found = []
    for node, following in pairwise([*body, None]):
        match node:
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                above = "\n".join(source.splitlines()[: node.lineno])
                titles = re.findall(r"^# --- (.+?) -+$", above, re.MULTILINE)
                found.append(Declaration(name, _docstring(following), (titles or [""])[-1]))
    return found


def _docstring(node: ast.stmt | None) -> str:
    match node:
        case ast.Expr(ast.Constant(str(text))):
            return text
    return ""
