"""Reads the docstrings of the models' fields, for the descriptions in a schema.

pydantic could do this itself (`use_attribute_docstrings`), but would parse the sources of all models at the start of every
command, which takes a fifth of the command's time. Only `crds.py` needs the docstrings.
"""

import ast
import inspect
from functools import cache
from types import ModuleType

from pydantic import BaseModel


def field_docstrings(model: type[BaseModel]) -> dict[str, str]:
    """Returns the docstring of each field that has one, by the field's name, inherited fields included."""
    found: dict[str, str] = {}
    for parent in reversed(model.__mro__):
        if module := inspect.getmodule(parent):
            found |= _of_classes(module).get(parent.__name__, {})
    return found


@cache
def _of_classes(module: ModuleType) -> dict[str, dict[str, str]]:
    try:
        source = inspect.getsource(module)
    except OSError, TypeError:  # A built-in module has no source.
        return {}
    return {node.name: _of_class(node) for node in ast.parse(source).body if isinstance(node, ast.ClassDef)}


def _of_class(definition: ast.ClassDef) -> dict[str, str]:
    found: dict[str, str] = {}
    for field, text in zip(definition.body, definition.body[1:], strict=False):
        match field, text:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(docstring))):
                found[name] = inspect.cleandoc(docstring)
            case _:
                pass
    return found
