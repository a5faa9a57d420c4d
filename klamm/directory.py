"""A node's data directory: meta.properties, and a lock so that only one process uses it.

    DIR/.lock             locked with flock until the process ends
    DIR/meta.properties   version=1, cluster.id, node.id, directory.id: as in Kafka, with a checksum
                          and klamm.format (`kafka-storage format` may add initial.controllers,
                          initial.users)

An empty directory is formatted as soon as the cluster id is known. A directory that belongs to
another cluster or node, or that has a different data format, is rejected and left untouched.
`directory.id` is chosen randomly during formatting, and lets the quorum detect that a node's disk
was replaced (KIP-853).
"""

import fcntl
import os
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote, unquote
from uuid import UUID

from klamm.common.data_format import FORMAT, FORMAT_KEY, RECREATE_ADVICE, UNNUMBERED, FormatError
from klamm.common.errors import StartError
from klamm.common.ids import DirectoryId, NodeId, format_uuid, parse_uuid, random_uuid
from klamm.config import combined_mode, node
from klamm.config.listeners import QuorumVoter, parse_voters
from klamm.config.settings import Settings
from klamm.metadata.access import ScramCredential, ScramMechanism, ScramUser
from klamm.storage.checkpoint import (
    TMP_SUFFIX,
    CorruptCheckpointError,
    read_whole,
    write_atomically,
)
from klamm.storage.checksummed_text import decode_lines, encode_lines, has_checksum_line
from klamm.storage.files import Files, SystemFiles

META_PROPERTIES = "meta.properties"
LOCK = ".lock"

_VERSION = "1"
"""Kafka's version of meta.properties. Klamm's own format is in FORMAT_KEY."""
_DIGITS_MAX = 10
_KEYS = ("version", "cluster.id", "node.id", "directory.id")
_INITIAL_CONTROLLERS = "initial.controllers"
_INITIAL_USERS = "initial.users"
QUORUM_BOUNDS = "quorum-bounds"
"""The first file that a controller writes to a new disk (see controller/first_start.py)."""
_IGNORED = frozenset(
    {LOCK, META_PROPERTIES + TMP_SUFFIX, QUORUM_BOUNDS, QUORUM_BOUNDS + TMP_SUFFIX, "lost+found"}
)
"""A directory that contains only these files still counts as empty."""
_NOT_DATA = _IGNORED | {META_PROPERTIES, "bootstrap.checkpoint"}
"""The files in a directory that Klamm's or Kafka's `kafka-storage` formatted, but no node has
used."""

InitialUsers = tuple[tuple[ScramUser, ScramCredential], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class MetaProperties:
    """The content of `meta.properties`."""

    cluster_id: str
    node_id: NodeId
    directory_id: DirectoryId
    initial_controllers: tuple[QuorumVoter, ...] | None = None
    """The first voters of a dynamic quorum (KIP-853). It is empty for a controller that joins a
    quorum, and None if the configuration decides."""
    initial_users: InitialUsers = ()
    """Written to the metadata if this controller is the first active one of a new cluster."""

    def encode(self) -> bytes:
        values = (_VERSION, self.cluster_id, str(self.node_id), format_uuid(self.directory_id))
        text = "".join(f"{key}={value}\n" for key, value in zip(_KEYS, values, strict=True))
        text += f"{FORMAT_KEY}={FORMAT}\n"
        if self.initial_controllers is not None:
            text += f"{_INITIAL_CONTROLLERS}={','.join(map(str, self.initial_controllers))}\n"
        if self.initial_users:
            users = (_encode_user(user, credential) for user, credential in self.initial_users)
            text += f"{_INITIAL_USERS}={','.join(users)}\n"
        return encode_lines(text.encode())


class DataDirectory:
    """An open data directory, locked by this process until `close`."""

    def __init__(self, path: Path, lock_fd: int, meta: MetaProperties, files: Files) -> None:
        self.path = path
        self.cluster_id = meta.cluster_id
        self.node_id = meta.node_id
        self.directory_id = meta.directory_id
        self.initial_controllers = meta.initial_controllers
        self.initial_users = meta.initial_users
        self._lock_fd = lock_fd
        self._files = files

    @classmethod
    def open(
        cls,
        path: Path,
        cluster_id: str | None,
        node_id: NodeId,
        new_directory_id: UUID | None = None,
        *,
        files: Files | None = None,
        initial_controllers: tuple[QuorumVoter, ...] | None = None,
        initial_users: InitialUsers = (),
    ) -> "DataDirectory":
        """Lock the directory and check its owner. Format it if it is new.

        Args:
            path: The directory, which is created if it does not exist.
            cluster_id: The node's cluster, or None to take it from the directory.
            node_id: The node's own id.
            new_directory_id: The id to give an empty directory, or None for a random one.
            files: The file system.
            initial_controllers: Used only for an empty directory (see `MetaProperties`).
            initial_users: Used only for an empty directory (see `MetaProperties`).

        Raises:
            StartError: The directory cannot be used.
        """
        files = files or SystemFiles()
        check_format(files, path)  # Before the lock file is created.
        try:
            files.make_directory(path)
        except OSError as error:
            raise StartError(
                f"The data directory {path} cannot be created: {_reason(error)}. Choose another "
                "directory, or give the user running the node write access."
            ) from error
        lock_fd = _lock(path)
        try:
            meta = identify(
                files,
                path,
                cluster_id,
                node_id,
                new_directory_id or random_uuid(),
                initial_controllers,
                initial_users,
            )
        except BaseException:
            os.close(lock_fd)
            raise
        return cls(path, lock_fd, meta, files)

    @property
    def copy_id(self) -> str:
        """A value that differs between copies of the directory. It is the ctime of the lock file,
        which `cp` and similar tools cannot set."""
        return str(os.fstat(self._lock_fd).st_ctime_ns)

    def clear_initial_controllers(self) -> None:
        """Make this the directory of a controller that joins a quorum.

        Raises:
            StartError: It cannot be written.
        """
        meta = MetaProperties(
            cluster_id=self.cluster_id,
            node_id=self.node_id,
            directory_id=self.directory_id,
            initial_controllers=(),
        )
        _write(self._files, self.path, meta)
        self.initial_controllers = ()

    def close(self) -> None:
        """Release the lock. Idempotent."""
        lock_fd = self._lock_fd
        self._lock_fd = -1
        if lock_fd >= 0:
            os.close(lock_fd)


def is_formatted(path: Path) -> bool:
    """Whether the directory has ever been formatted."""
    return (path / META_PROPERTIES).exists()


def is_new(files: Files, path: Path) -> bool:
    """Whether the directory is missing, or has no files of a node.

    Raises:
        OSError.
    """
    return not files.exists(path) or not {*files.list(path)} - _IGNORED


def check_format(files: Files, path: Path, recreate_advice: str = RECREATE_ADVICE) -> None:
    """Reject a directory whose data is in another format, without writing anything. Other faults,
    such as a damaged meta.properties, are reported when the directory is opened.

    Args:
        recreate_advice: See `FormatError`.

    Raises:
        FormatError: The data has no format number, or a later one.
        StartError: Apache Kafka wrote the data.
    """
    try:
        data = read_whole(files, path / META_PROPERTIES)
        if data is None:
            return
        data_format = _format_number(path / META_PROPERTIES, data)
        names = files.list(path)
    except (OSError, CorruptCheckpointError, StartError):
        return
    _refuse_other_format(path, data, data_format, names, recreate_advice)


def check_roles(settings: Settings, recreate_advice: str = RECREATE_ADVICE) -> None:
    """Run `check_format` on all of a node's directories, so that one role does not start with an
    empty directory next to the other role's old data."""
    paths = [Path(directory) for directory in node.data_directories(settings).values()]
    if len(paths) > 1:
        paths.append(Path(node.log_dirs(settings)[0]))  # The node may have had one role.
    for path in paths:
        if not combined_mode.is_marked(path):
            check_format(SystemFiles(), path, recreate_advice)


def _refuse_other_format(
    path: Path, meta_data: bytes, data_format: int, names: Sequence[str], recreate_advice: str
) -> None:
    data_names = sorted(set(names) - _NOT_DATA)
    if data_format == FORMAT or (data_format == UNNUMBERED and not data_names):
        return
    # Java begins the file with the date.
    if data_format == UNNUMBERED and meta_data.startswith(b"#"):
        raise StartError(
            f"The data directory {path} was formatted by Apache Kafka, and has {data_names[0]}. "
            "Klamm cannot import Kafka's data, and has not changed it. To start over, "
            f"{recreate_advice}. If the directories need formatting, use Klamm's `kafka-storage`."
        )
    raise FormatError(f"The data directory {path}", data_format, recreate_advice)


@contextmanager
def hold_lock(path: Path) -> Iterator[bool]:
    """Lock the directory for the block, without creating or changing any file.

    Yields False, without locking, if there is no lock file because no process has used the
    directory yet.

    Raises:
        StartError: Another process uses the directory, or it cannot be read.
    """
    try:
        lock_fd = os.open(path / LOCK, os.O_RDONLY)
    except FileNotFoundError:
        yield False
        return
    except OSError as error:
        raise StartError(f"{path / LOCK} cannot be read: {_reason(error)}.") from error
    _flock(path, lock_fd)
    try:
        yield True
    finally:
        os.close(lock_fd)


def _lock(path: Path) -> int:
    try:
        lock_fd = os.open(path / LOCK, os.O_RDWR | os.O_CREAT, 0o644)
    except OSError as error:
        raise StartError(
            f"The data directory {path} cannot be written: {_reason(error)}. Give the user "
            "running the node write access, or choose another."
        ) from error
    _flock(path, lock_fd)
    return lock_fd


def _flock(path: Path, lock_fd: int) -> None:
    """Lock the file, or close it and raise StartError if another process has locked it."""
    try:
        fcntl.flock(lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(lock_fd)
        raise StartError(
            f"The data directory {path} is in use by another process. Stop that process, or "
            "choose another directory."
        ) from error


def identify(
    files: Files,
    path: Path,
    cluster_id: str | None,
    node_id: NodeId,
    new_directory_id: UUID,
    initial_controllers: tuple[QuorumVoter, ...] | None = None,
    initial_users: InitialUsers = (),
) -> MetaProperties:
    """The directory's meta.properties, which is written if the directory is new. See
    `DataDirectory.open`."""
    known = _load(files, path, cluster_id, node_id)
    return known or _format(
        files, path, cluster_id, node_id, new_directory_id, initial_controllers, initial_users
    )


def _load(
    files: Files, path: Path, cluster_id: str | None, node_id: NodeId
) -> MetaProperties | None:
    """The content of meta.properties; None if the directory is empty."""
    meta_path = path / META_PROPERTIES
    try:
        data = read_whole(files, meta_path)
        names = files.list(path)
    except OSError as error:
        raise StartError(
            f"{meta_path} cannot be read: {_reason(error)}. Give the user running the node read "
            "access."
        ) from error
    except CorruptCheckpointError as error:
        raise _damage_error(meta_path, str(error)) from error
    if data is not None:
        data_format = _format_number(meta_path, data)
        _refuse_other_format(path, data, data_format, names, RECREATE_ADVICE)
        meta = parse_meta(meta_path, data)
        _check_owner(path, meta, cluster_id, node_id)
        # The file was written by Kafka's tool, or by hand.
        if data_format != FORMAT or not has_checksum_line(data):
            _write(files, path, meta)
        return meta
    others = [name for name in names if name not in _IGNORED]
    if others:
        raise StartError(
            f"The data directory {path} contains {_list_names(others)} but no {META_PROPERTIES}, "
            "so its cluster is unknown. Choose another directory, empty it, or restore its "
            f"{META_PROPERTIES}."
        )
    return None


def _format(
    files: Files,
    path: Path,
    cluster_id: str | None,
    node_id: NodeId,
    directory_id: UUID,
    initial_controllers: tuple[QuorumVoter, ...] | None = None,
    initial_users: InitialUsers = (),
) -> MetaProperties:
    if cluster_id is None:
        raise StartError(
            f"The data directory {path} is empty, and there is no cluster id to format it with. "
            "Set cluster.id, as on the other nodes."
        )
    meta = MetaProperties(
        cluster_id=cluster_id,
        node_id=node_id,
        directory_id=DirectoryId(directory_id),
        initial_controllers=initial_controllers,
        initial_users=initial_users,
    )
    _write(files, path, meta)
    return meta


def _write(files: Files, path: Path, meta: MetaProperties) -> None:
    try:
        write_atomically(files, path / META_PROPERTIES, meta.encode())
        files.sync_directory(path.parent)
    except OSError as error:
        raise StartError(
            f"The data directory {path} cannot be formatted: {_reason(error)}. Free some space or "
            "give the user running the node write access, and start again."
        ) from error


def parse_meta(meta_path: Path, data: bytes) -> MetaProperties:
    """Parse the content of `meta_path`.

    Raises:
        StartError: It is damaged, or has another version.
    """
    values = _parse_values(meta_path, data)
    missing = [key for key in _KEYS if not values.get(key)]
    if missing:
        raise _damage_error(meta_path, f"{', '.join(missing)} is not set")
    if values["version"] != _VERSION:
        raise StartError(
            f"{meta_path} has version {values['version']!r}, but this program supports only "
            f"{_VERSION}. Run the version that wrote it, or choose another directory."
        )
    node_id = NodeId(_parse_number(meta_path, "node.id", values["node.id"]))
    try:
        directory_id = parse_uuid(values["directory.id"])
    except ValueError as error:
        raise _damage_error(meta_path, f"directory.id: {error}") from error
    return MetaProperties(
        cluster_id=values["cluster.id"],
        node_id=node_id,
        directory_id=DirectoryId(directory_id),
        initial_controllers=_parse_controllers(meta_path, values.get(_INITIAL_CONTROLLERS)),
        initial_users=_parse_users(meta_path, values.get(_INITIAL_USERS, "")),
    )


def _parse_values(meta_path: Path, data: bytes) -> dict[str, str]:
    try:
        text = (decode_lines(data) if has_checksum_line(data) else data).decode()
    except UnicodeDecodeError as error:
        raise _damage_error(meta_path, "it is not a text file") from error
    except ValueError as error:
        raise _damage_error(meta_path, str(error)) from error
    values: dict[str, str] = {}
    for line in text.splitlines():
        if not line.strip() or line.startswith(("#", "!")):
            continue
        key, equals, value = line.partition("=")
        if not equals:
            raise _damage_error(meta_path, f"{line!r} is not key=value")
        if key.strip() in values:
            raise _damage_error(meta_path, f"{key.strip()} is set twice")
        values[key.strip()] = value.strip()
    return values


def _format_number(meta_path: Path, data: bytes) -> int:
    text = _parse_values(meta_path, data).get(FORMAT_KEY)
    return UNNUMBERED if text is None else _parse_number(meta_path, FORMAT_KEY, text)


def _parse_number(meta_path: Path, key: str, text: str) -> int:
    if not (text.isdigit() and text.isascii() and len(text) <= _DIGITS_MAX):
        raise _damage_error(meta_path, f"{key} must be a number, got {text[:40]!r}")
    return int(text)


def _parse_controllers(meta_path: Path, text: str | None) -> tuple[QuorumVoter, ...] | None:
    if text is None:
        return None
    try:
        return parse_voters(tuple(filter(None, text.split(","))))
    except ValueError as error:
        raise _damage_error(meta_path, f"{_INITIAL_CONTROLLERS} {error}") from error


def _encode_user(user: ScramUser, credential: ScramCredential) -> str:
    """NAME:MECHANISM:ITERATIONS:SALT:STORED_KEY:SERVER_KEY"""
    name, mechanism = user
    keys = credential.salt, credential.stored_key, credential.server_key
    texts = (b64encode(key).decode() for key in keys)
    return ":".join(
        (quote(name, safe=""), str(mechanism.value), str(credential.iterations), *texts)
    )


def _parse_users(meta_path: Path, text: str) -> InitialUsers:
    users = []
    try:
        for part in filter(None, text.split(",")):
            name, mechanism, iterations, *keys = part.split(":")
            salt, stored_key, server_key = map(b64decode, keys)
            credential = ScramCredential(salt, stored_key, server_key, int(iterations))
            users.append(((unquote(name), ScramMechanism(int(mechanism))), credential))
    except ValueError as error:
        raise _damage_error(meta_path, f"{_INITIAL_USERS}: {error}") from error
    return tuple(users)


def _check_owner(path: Path, meta: MetaProperties, cluster_id: str | None, node_id: NodeId) -> None:
    if cluster_id is not None and meta.cluster_id != cluster_id:
        raise StartError(
            f"The data directory {path} belongs to cluster {meta.cluster_id}, but this node "
            f"belongs to cluster {cluster_id}. Correct the cluster id, or choose another "
            "directory."
        )
    if meta.node_id != node_id:
        raise StartError(
            f"The data directory {path} belongs to node {meta.node_id}, not to {node_id}. "
            "Correct node.id, or choose another directory."
        )


def _damage_error(meta_path: Path, reason: str) -> StartError:
    return StartError(
        f"{meta_path} is damaged: {reason}. Restore it from a backup; or, if the other nodes have "
        "all the data, move the whole directory aside and start with an empty one."
    )


def _list_names(names: list[str]) -> str:
    shown = ", ".join(names[:3])
    return shown if len(names) <= 3 else f"{shown} and {len(names) - 3} more"


def _reason(error: OSError) -> str:
    return error.strerror or str(error)
