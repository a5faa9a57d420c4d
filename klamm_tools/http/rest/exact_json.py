"""Reads and writes JSON without rounding its numbers, so that a record has what was sent."""

import json
from decimal import Decimal, InvalidOperation


def _decimal(text: str) -> Decimal:
    try:
        return Decimal(text)
    except InvalidOperation:
        raise ValueError(f"the exponent of {text:.40} is too large") from None


DECODER = json.JSONDecoder(parse_float=_decimal)


def dumps(value: object) -> str:
    """A value from DECODER, without spaces."""
    match value:
        case dict():
            pairs = [f"{dumps(key)}:{dumps(item)}" for key, item in value.items()]
            return "{" + ",".join(pairs) + "}"
        case list():
            return "[" + ",".join(map(dumps, value)) + "]"
        case Decimal():
            return str(value)
    return _encode(value)


_encode = json.JSONEncoder(ensure_ascii=False).encode
