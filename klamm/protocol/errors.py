"""The errors raised while encoding and decoding messages."""

from klamm.common.errors import DefiniteError, KlammError


class MalformedFrameError(DefiniteError):
    """The bytes are not a valid message. Nothing was done, and the connection must be closed.

    The text has the API, the version and the field, and what is wrong with it.
    """


class UnsupportedVersionError(DefiniteError):
    """The API or version is unknown. Nothing was done."""

    def __init__(self, api_key: int, api_version: int) -> None:
        super().__init__(f"version {api_version} of API key {api_key} is not supported")
        self.api_key = api_key
        self.api_version = api_version


class UnwritableMessageError(KlammError):
    """A value cannot be encoded in this version, such as a string over 32,767 bytes, or null.

    This is a bug in the code that created the message.
    """
