"""Constants and fields with their docstrings, which Python does not retain at run time."""

import ast
import inspect
from itertools import pairwise
from typing import Any, NamedTuple


class Declaration(NamedTuple):
    name: str
    docstring: str


def declarations(owner: Any) -> list[Declaration]:
    """The assignments in a module or a class, in their order."""
    body = ast.parse(inspect.getsource(owner)).body
    if inspect.isclass(owner):
        body = body[0].body
    found = []
    for node, following in pairwise([*body, None]):
        match node:
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                found.append(Declaration(name, _docstring(following)))
    return found


def _docstring(node: ast.stmt | None) -> str:
    match node:
        case ast.Expr(ast.Constant(str(text))):
            return text
    return ""
