"""Reads the text files that users write: properties, JSON, CSV, JAAS and PEM."""

import errno
import logging
import os

CONFIG_BYTES_MAX = 1_048_576
"""The limit for a file with settings."""


def read_text(path: str | os.PathLike[str], bytes_max: int = CONFIG_BYTES_MAX) -> str:
    """The text of a file; see `decode`.

    Raises:
        OSError: It cannot be read, is too large, or is no text. `strerror` says which.
    """
    text = decode(read_bytes(path, bytes_max))
    if "\0" in text:
        why = "it is not a text file, or it is UTF-16 without a byte-order mark: save it as UTF-8"
        raise OSError(errno.EILSEQ, why, os.fspath(path))
    return text


def read_bytes(path: str | os.PathLike[str], bytes_max: int) -> bytes:
    """The content of a file or a pipe. Raises as `read_text`."""
    with open(path, "rb") as file:
        data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise OSError(errno.EFBIG, f"it is larger than {bytes_max:,} bytes", os.fspath(path))
    return data


def decode(data: bytes) -> str:
    """A byte-order mark decides. Otherwise valid UTF-8 is UTF-8, and the rest is Latin-1, as in
    Java's `.properties` files. Latin-1 accepts all bytes, so the library never guesses."""
    from bs4.dammit import UnicodeDammit  # Here, so that commands without a file start sooner.

    logging.getLogger("bs4.dammit").disabled = True  # It calls an empty file undecodable.
    return UnicodeDammit(data, user_encodings=["utf-8", "latin-1"]).unicode_markup or ""
