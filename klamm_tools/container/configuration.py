"""Holds a container's settings during translation, and defines the interface to the container."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Protocol

from klamm.common.errors import StartError
from klamm.config.sources import ConfigEntry

KLAMM_VOLUME = "/var/lib/klamm"
"""The volume of the image."""

DEFAULT_ORIGIN = "the image's default"
"""The origin of settings that the user did not set."""


class Machine(Protocol):
    """The container, as far as a plan depends on it."""

    @property
    def hostname(self) -> str: ...

    def read(self, path: str) -> str | None:
        """The text of a file; None if there is none.

        Raises:
            StartError: It cannot be read.
        """

    def exists(self, path: str) -> bool: ...

    def secret(self, path: str) -> str:
        """The text of a file, which is created with a random one if it does not exist.

        Raises:
            StartError: It cannot be read or written.
        """

    def is_mounted(self, path: str) -> bool:
        """Whether a volume is mounted exactly there."""

    def can_write(self, directory: str) -> bool:
        """Whether files can be created in the directory, after it has been created if necessary."""

    def resolves_to_self(self, host: str) -> bool:
        """Whether this name leads other containers to this one."""

    def output(self, command: str) -> str | None:
        """What a shell command prints; None if it fails."""


class Configuration:
    """Settings in the order of their precedence, which can be looked up and replaced."""

    def __init__(self, entries: Iterable[ConfigEntry]) -> None:
        self.entries = list(entries)

    def get(self, *keys: str) -> ConfigEntry | None:
        """The last setting of any of these keys; None if there is none, or if it is empty."""
        last = next((entry for entry in reversed(self.entries) if entry.key in keys), None)
        return last if last is not None and last.text else None

    def text(self, *keys: str) -> str:
        """The value of `get`, or an empty one."""
        entry = self.get(*keys)
        return "" if entry is None else entry.text

    def members(self, key: str) -> list[str]:
        """The members of a comma-separated list."""
        return [member.strip() for member in self.text(key).split(",") if member.strip()]

    def set(self, key: str, text: str, origin: str = DEFAULT_ORIGIN) -> None:
        self.pop(key)
        self.entries.append(ConfigEntry(key, text, origin))

    def set_default(self, key: str, text: str, origin: str = DEFAULT_ORIGIN) -> None:
        if self.get(key) is None:
            self.set(key, text, origin)

    def pop(self, *keys: str) -> ConfigEntry | None:
        """As `get`, and remove the keys."""
        last = self.get(*keys)
        self.remove(lambda key: key in keys)
        return last

    def remove(self, matches: Callable[[str], bool]) -> None:
        self.entries = [entry for entry in self.entries if not matches(entry.key)]


def invalid_setting(entry: ConfigEntry, sentence: str) -> StartError:
    """Build the error for a setting that is not secret. `sentence` says what to write instead."""
    return StartError(f"{entry.key}={entry.text} ({entry.origin}): {sentence}.")


def choose_directory(
    volumes: Mapping[str, Sequence[str]], has_data: Callable[[str], bool], machine: Machine
) -> str:
    """Choose the directory that already has data, or else one on a volume, or else KLAMM_VOLUME.

    Args:
        volumes: The mount points for each other image's data directory.
        has_data: Whether a directory has Klamm's data.
        machine: The container.
    """
    with_data = [directory for directory in (KLAMM_VOLUME, *volumes) if has_data(directory)]
    mounted = [
        directory
        for directory, mount_points in volumes.items()
        if any(map(machine.is_mounted, mount_points))
    ]
    return (*with_data, *mounted, KLAMM_VOLUME)[0]


def with_parents(directory: str, count: int) -> tuple[str, ...]:
    """The directory, and that many of its parents."""
    return (directory, *map(str, PurePosixPath(directory).parents[:count]))


def check_writable(directory: str, machine: Machine) -> None:
    """Check the permissions of the data directory.

    Raises:
        StartError: The container's user cannot write to the data directory.
    """
    if not machine.can_write(directory):
        raise StartError(
            f"The data directory {directory} cannot be written by this container's user: add "
            "`user: root` to the service, or make uid 1000 the owner of its volume."
        )
