"""Parses `sasl.jaas.config`.

Source: Kafka's JaasConfig, and `java.io.StreamTokenizer` for the escapes.
"""

import re

_MODULE = re.compile(
    r"\s*[\w.$]+\s+(?i:required|requisite|sufficient|optional)\b(.*);\s*", re.DOTALL
)
_OPTION = re.compile(
    r"""\s+([\w.$@-]+)\s*=\s*(?:"((?:\\.|[^"\\])*)"|'((?:\\.|[^'\\])*)'|([^\s"';]+))"""
)
_COMMENT = re.compile(r"/[/*]")
_ESCAPE = re.compile(r"\\(?:([0-3][0-7]{2}|[0-7]{1,2})|(.))")
_CONTROLS = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}


def options_of(text: str) -> dict[str, str] | None:
    """The options of one login module, or None if the text is something else."""
    module = _MODULE.fullmatch(text)
    if module is None:
        return None
    options = {}
    position = 0
    while match := _OPTION.match(module[1], position):
        name, in_double_quotes, in_single_quotes, bare = match.groups("")
        if _COMMENT.search(bare):  # Java would end the value there.
            return None
        options[name] = bare or _ESCAPE.sub(_unescaped, in_double_quotes or in_single_quotes)
        position = match.end()
    return None if module[1][position:].strip() else options


def _unescaped(match: re.Match[str]) -> str:
    octal, character = match.groups()
    return chr(int(octal, 8)) if octal else _CONTROLS.get(character, character)
