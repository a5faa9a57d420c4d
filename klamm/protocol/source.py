"""Builds the source of generated readers and writers: lines, names, and runs of fixed-size fields.

For speed, the generated functions call only `struct` and `bytes` methods, with one pack
or unpack for each run of fixed-size fields. A run may end with the length of the next field.
"""

from struct import Struct, calcsize
from typing import Any


class Source:
    """The body of one function, and the names that it uses."""

    def __init__(self) -> None:
        self.namespace: dict[str, Any] = {}
        self._lines: list[str] = []
        self._indent = 1
        self._name_count = 0

    def line(self, text: str) -> None:
        self._lines.append("    " * self._indent + text)

    def block(self, head: str) -> "Block":
        """`with source.block("if x:"):` indents what is written within."""
        self.line(head)
        return Block(self)

    def name(self, stem: str) -> str:
        """A new local name."""
        self._name_count += 1
        return f"{stem}{self._name_count}"

    def constant(self, stem: str, value: object) -> str:
        """A name for `value`."""
        name = self.name(stem)
        self.namespace[name] = value
        return name

    def packer(self, formats: str, method: str) -> str:
        """The name of the method `unpack_from` or `pack` of `Struct(formats)`."""
        name = f"{method}_{formats.replace('?', 'o')}"
        if name not in self.namespace:
            self.namespace[name] = getattr(Struct(">" + formats), method)
        return name

    def indent(self, by: int) -> None:
        self._indent += by

    def compile(self, name: str, signature: str, description: str) -> Any:
        """Compile the function. Its source is in its `__doc__`, for debugging."""
        text = "\n".join((f"def {name}({signature}):", *self._lines))
        # The source depends only on our own tables, not on input.
        exec(compile(text, f"<{description}>", "exec"), self.namespace)  # noqa: S102
        function = self.namespace[name]
        function.__doc__ = text
        return function


class Block:
    def __init__(self, source: Source) -> None:
        self._source = source

    def __enter__(self) -> None:
        self._source.indent(1)

    def __exit__(self, *_: object) -> None:
        self._source.indent(-1)


class UnpackRun:
    """Consecutive fixed-size fields that are read in one unpack. Uses `data`, and advances
    `pos`."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._targets: list[str] = []
        self._formats = ""
        self._after: list[str] = []

    def add(self, target: str, form: str, after: str = "") -> None:
        """Read `target` with this `struct` format; then execute `after`."""
        self._targets.append(target)
        self._formats += form
        if after:
            self._after.append(after)

    def flush(self) -> None:
        """End the run, because the next field has no fixed size."""
        if not self._targets:
            return
        targets = ", ".join(self._targets)
        formats = self._formats
        if formats == "B":
            self._source.line(f"{targets} = data[pos]")
        else:
            unpack = self._source.packer(formats, "unpack_from")
            comma = "," if len(self._targets) == 1 else ""
            self._source.line(f"{targets}{comma} = {unpack}(data, pos)")
        self._source.line(f"pos += {calcsize('>' + formats)}")
        for line in self._after:
            self._source.line(line)
        self._targets = []
        self._formats = ""
        self._after = []
