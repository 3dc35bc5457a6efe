"""Each part of the client's ``File`` is changed only through its own class."""

import ast

from .source import modules, nodes

PARTS = {"data", "writes", "locks"}


def is_part(node: ast.expr) -> bool:
    """Whether an expression is ``file.writes``, a local ``writes``, or the like."""
    if isinstance(node, ast.Name):
        return node.id == "writes"
    if not (isinstance(node, ast.Attribute) and node.attr in PARTS):
        return False
    return ast.unparse(node.value).endswith(("file", "source", "target"))


def test_no_module_assigns_to_a_field_of_a_part():
    found = []
    for name in modules("client"):
        for node in nodes(name):
            if isinstance(getattr(node, "ctx", None), ast.Store | ast.Del):
                field = node.value if isinstance(node, ast.Subscript) else node
                if isinstance(field, ast.Attribute) and is_part(field.value):
                    found.append(f"{name}:{field.lineno}")
    assert found == []
