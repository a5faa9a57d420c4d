"""Renders signatures and docstrings for the reference pages."""

import inspect
import re
from collections.abc import Callable


def parameters(function: Callable[..., object]) -> str:
    """The parameter list with its defaults, but without types, `self` or the fixture's harness."""
    nothing = inspect.Parameter.empty
    signature = inspect.signature(function)
    shown = [
        parameter.replace(annotation=nothing)
        for parameter in signature.parameters.values()
        if parameter.name not in ("self", "harness")
    ]
    return str(signature.replace(parameters=shown, return_annotation=nothing))


def markdown(member: object) -> str:
    """The docstring as Markdown. The sections `Args:` and `Raises:` become lists."""
    paragraphs = inspect.cleandoc(member.__doc__ or "").split("\n\n")
    return "\n".join(map(_paragraph, paragraphs))


def _paragraph(paragraph: str) -> str:
    title, _, items = paragraph.partition("\n")
    if title not in ("Args:", "Raises:"):
        return " ".join(paragraph.split()) + "\n"
    rows = re.findall(r"^    (\w[\w, ]*): ((?:.+\n?)(?:^     .+\n?)*)", items, re.MULTILINE)
    listed = "".join(f"- `{name}`: {' '.join(text.split())}\n" for name, text in rows)
    return listed if title == "Args:" else f"Raises:\n\n{listed}"
