"""Parses the values of `kafka-storage format --add-scram`.

SCRAM-SHA-256=[name=alice,password=secret]
SCRAM-SHA-512=[name=alice,iterations=8192,salt="N3E=",saltedpassword="YCE…"]
"""

import hashlib
import re
import secrets
from base64 import b64decode
from collections.abc import Iterable

from klamm.common.request_limits import CALLER_CHARACTERS_MAX, SECRET_BYTES_MAX
from klamm.directory import InitialUsers
from klamm.metadata.access import ScramCredential, ScramMechanism, ScramUser
from klamm.security import scram
from klamm_tools.kafka_cli.command import ToolError

ITERATIONS = range(4_096, 16_384 + 1)
"""The iteration counts that controllers allow. The first is the default."""
SALT_BYTES = 16

_VALUE = re.compile(r"SCRAM-SHA-(256|512)=\[(.*)\]", re.DOTALL)
_KEYS = ("name", "password", "iterations", "salt", "saltedpassword")


def parse(texts: Iterable[str]) -> InitialUsers:
    """Return the users with their credentials. If a user and mechanism appear twice, the last value
    wins.

    Raises:
        ToolError: A value is invalid. The message does not include the password.
    """
    return tuple(dict(map(_user, texts)).items())


def _user(text: str) -> tuple[ScramUser, ScramCredential]:
    parts = _VALUE.fullmatch(text.strip())
    if parts is None:
        raise ToolError(
            "--add-scram must be SCRAM-SHA-256=[name=NAME,password=PASSWORD], or the same with "
            "SCRAM-SHA-512."
        )
    mechanism = ScramMechanism[f"SCRAM_SHA_{parts[1]}"]
    values = {}
    for pair in parts[2].split(","):
        key, equals, value = pair.partition("=")
        if not equals or key.strip() not in _KEYS:
            raise ToolError(
                f"--add-scram supports only {', '.join(_KEYS)}, each as KEY=VALUE without a comma."
            )
        is_quoted = len(value) > 1 and value[0] == value[-1] == '"'
        values[key.strip()] = value[1:-1] if is_quoted else value
    if not values.get("name"):
        raise ToolError("You must supply 'name' to add-scram")
    if len(values["name"]) > CALLER_CHARACTERS_MAX:
        raise ToolError(
            f"The 'name' of --add-scram must be at most {CALLER_CHARACTERS_MAX} characters, got "
            f"{len(values['name'])}"
        )
    number = values.get("iterations", str(ITERATIONS[0]))
    if not number.isdecimal() or int(number) not in ITERATIONS:
        raise ToolError(
            f"The 'iterations' of --add-scram must be between {ITERATIONS[0]} and "
            f"{ITERATIONS[-1]}, got {number}"
        )
    salt = _bytes(values, "salt") if "salt" in values else secrets.token_bytes(SALT_BYTES)
    if ("password" in values) == ("saltedpassword" in values):
        raise ToolError("You must supply one of 'password' or 'saltedpassword' to add-scram")
    if "password" in values:
        salted = scram.salted_password(mechanism, values["password"], salt, int(number))
    elif "salt" not in values:
        raise ToolError("You must supply 'salt' with 'saltedpassword' to add-scram")
    else:
        salted = _bytes(values, "saltedpassword")
        size = hashlib.new(f"sha{parts[1]}").digest_size
        if len(salted) != size:
            raise ToolError(f"The 'saltedpassword' of --add-scram must be {size} bytes long")
    return (values["name"], mechanism), scram.credential(mechanism, salted, salt, int(number))


def _bytes(values: dict[str, str], key: str) -> bytes:
    try:
        data = b64decode(values[key], validate=True)
    except ValueError:
        data = b""
    if not data:
        raise ToolError(f"The '{key}' of --add-scram must be non-empty base64")
    if len(data) > SECRET_BYTES_MAX:
        raise ToolError(
            f"The '{key}' of --add-scram must be at most {SECRET_BYTES_MAX} bytes, got {len(data)}"
        )
    return data
