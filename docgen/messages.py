"""Renders gRPC messages and enums, with the comments from their proto files."""

import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Any

from google.protobuf.descriptor import Descriptor, EnumDescriptor
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto

PROTO = Path(__file__).parents[1] / "proto"

_TYPE = re.compile(r"(?:message|enum) (\w+) \{")
_MEMBER = re.compile(r"(\w+) = -?\d+\b")


def markdown(roots: Iterable[Descriptor]) -> str:
    """A section for each of these messages and for each type that they use, sorted by name."""
    found: dict[str, Any] = {}
    pending: list[Any] = list(roots)
    while pending:
        descriptor = pending.pop()
        if descriptor is None or descriptor.name in found:
            continue
        if not _is_map(descriptor):
            found[descriptor.name] = descriptor
        if isinstance(descriptor, Descriptor):
            pending += [field.message_type or field.enum_type for field in descriptor.fields]
    return "\n".join(_section(found[name]) for name in sorted(found))


def link(name: str) -> str:
    """A link to the section of a message or enum."""
    return f"[{name}](#{name.lower()})"


def _section(descriptor: Any) -> str:
    comments = _comments(descriptor.file.name)
    name = descriptor.name
    if isinstance(descriptor, EnumDescriptor):
        header = "| value | number | description |"
        rows = [(value.name, str(value.number)) for value in descriptor.values]
    else:
        header = "| field | type | description |"
        rows = [(field.name, _field_type(field)) for field in descriptor.fields]
    module = Path(descriptor.file.name).stem + "_pb2"
    lines = [f"### {name}", "", f"`{module}.{name}`", "", comments[name]]
    if rows:
        lines += ["", header, "|---|---|---|"]
    for member, detail in rows:
        description = comments[f"{name}.{member}"].replace("|", r"\|")
        lines.append(f"| `{member}` | {detail} | {description} |")
    return "\n".join(lines) + "\n"


def _field_type(field: Any) -> str:
    if _is_map(field.message_type):
        key, value = map(_element_type, field.message_type.fields)
        return f"map from {key} to {value}"
    # The descriptors' own attributes for this differ between versions of protobuf.
    message = DescriptorProto()
    field.containing_type.CopyToProto(message)
    declared = message.field[field.index]
    element = _element_type(field)
    if declared.label == FieldDescriptorProto.LABEL_REPEATED:
        return f"repeated {element}"
    if declared.proto3_optional:
        return f"optional {element}"
    if field.containing_oneof is not None:
        return f"{element}, in oneof `{field.containing_oneof.name}`"
    return element


def _element_type(field: Any) -> str:
    if named := field.message_type or field.enum_type:
        return link(named.name)
    return FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()


def _is_map(descriptor: Any) -> bool:
    return isinstance(descriptor, Descriptor) and descriptor.GetOptions().map_entry


@cache
def _comments(file: str) -> dict[str, str]:
    """The comment above each `Type` and `Type.member` in a proto file without nested types.

    The generated code does not keep comments, and the tests run without a proto compiler.
    """
    comments = {}
    owner = ""
    words: list[str] = []
    for line in map(str.strip, (PROTO / file).read_text().splitlines()):
        if line.startswith("// buf:lint"):
            continue
        if line.startswith("//"):
            words += line.removeprefix("//").split()
            continue
        if declaration := _TYPE.match(line):
            owner = declaration[1]
            comments[owner] = " ".join(words)
        elif member := _MEMBER.search(line):
            comments[f"{owner}.{member[1]}"] = " ".join(words)
        words = []
    return comments
