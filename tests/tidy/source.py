"""The Python files of the project, and their syntax trees."""

import ast
from functools import cache

from tidefs.tests.tidy.packages import ROOT

NOT_OURS = {"build", "dist", "docs", "mnt", "tide"}

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


@cache
def modules(below: str = "") -> list[str]:
    """Every Python file of the project below a directory, relative to the root of the tree."""
    found = []
    for path in sorted((ROOT / below).rglob("*.py")):
        parts = path.relative_to(ROOT).parts
        if parts[0] not in NOT_OURS and not any(part.startswith(".") for part in parts):
            found.append("/".join(parts))
    return found


def product() -> list[str]:
    """The files that are installed."""
    return [name for name in modules() if not name.startswith("tests/")]


@cache
def tree(name: str) -> ast.Module:
    """The file, parsed."""
    return ast.parse((ROOT / name).read_text(), name)


@cache
def nodes(name: str) -> list[ast.AST]:
    """All Python files of the project."""
    return list(ast.walk(tree(name)))
