"""Remembers in which directories clusters were started, so that later commands find them.

The list is in $KLAMM_STATE_DIR, $XDG_STATE_HOME/klamm or ~/.local/state/klamm, whichever is set
first.
"""

import contextlib
import fcntl
import os
import shlex
import tempfile
from collections.abc import Iterator
from pathlib import Path

from klamm.common.errors import StartError
from klamm.common.private_files import replace_file
from klamm_tools.local_cluster.processes.cluster_file import NodeEntry

LOCK_NAME = ".lock"
"""A file in the cluster's directory, which is locked while the cluster runs."""
SOCKET_PATH_BYTES_MAX = 100
"""The path of a Unix socket may have 107 bytes on Linux and 103 on macOS."""
SHORT_DIRECTORIES = ("/tmp", "/var/tmp", "/dev/shm")  # noqa: S108 - it gets a private directory
"""Where a socket goes if TMPDIR is too long, as it is under Bazel or in a CI job's workspace."""
DEFAULT_HTTP_ADDRESS = "default"
"""Stands for the address of `klamm up --http`, whose port depends on what is free."""
_HTTP_ADDRESS = "http-address"
"""A file in the cluster's directory, if the cluster was last started with HTTP."""
_CLUSTER_LIST = "last-cluster"
"""A file with one directory in each line. The cluster that was started last comes first."""


def state_directory() -> Path:
    if configured := os.environ.get("KLAMM_STATE_DIR"):
        return Path(configured)
    if state_home := os.environ.get("XDG_STATE_HOME"):
        return Path(state_home) / "klamm"
    return Path.home() / ".local" / "state" / "klamm"


def default_directory(*, secure: bool = False) -> Path:
    """The directory that `klamm up` uses by default. Clusters with TLS use a different one, because
    a cluster cannot switch between plain text and TLS."""
    return state_directory() / ("secure-cluster" if secure else "cluster")


def remember(directory: Path) -> None:
    """Put a cluster at the beginning of the list. Errors are ignored: the cluster runs without
    this."""
    with contextlib.suppress(OSError):
        state_directory().mkdir(parents=True, exist_ok=True)
        with _write_lock():
            first = directory.absolute()
            others = [path for path in _listed_directories() if not _is_same(path, first)]
            lines = "".join(f"{other}\n" for other in (first, *others))
            replace_file(state_directory() / _CLUSTER_LIST, lines)


def _is_same(one: Path, other: Path) -> bool:
    """A cluster that is listed under two spellings would count as two running clusters."""
    return os.path.realpath(one) == os.path.realpath(other)


def http_address(directory: Path) -> str | None:
    """Where the cluster served HTTP after its last start: host:port, DEFAULT_HTTP_ADDRESS, or None
    if it did not."""
    try:
        return (directory / _HTTP_ADDRESS).read_text().strip()
    except (OSError, ValueError):
        return None


def remember_http_address(directory: Path, address: str | None) -> None:
    """Set the result of `http_address`. Errors are ignored: the cluster runs without this."""
    with contextlib.suppress(OSError):
        if address is None:
            (directory / _HTTP_ADDRESS).unlink()
        else:
            replace_file(directory / _HTTP_ADDRESS, f"{address}\n")


def last_directory() -> Path | None:
    """Return the most recently started cluster that is running, or else the most recently started
    one, or else a cluster in a default directory."""
    defaults = (default_directory(), default_directory(secure=True))
    candidates = [*_listed_directories(), *filter(_holds_cluster, defaults)]
    return next(filter(is_running, candidates), next(iter(candidates), None))


def running_directories() -> tuple[Path, ...]:
    """The clusters that are running, beginning with the one that was started last."""
    return tuple(path for path in _listed_directories() if is_running(path))


def is_running(directory: Path) -> bool:
    """Whether the cluster is running, starting or stopping."""
    try:
        lock = os.open(directory / LOCK_NAME, os.O_RDWR)
    except OSError:
        return False
    try:
        # Shared, because other commands may check it too.
        fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return True
    finally:
        os.close(lock)
    return False


def already_running(directory: Path) -> StartError:
    """The error for an attempt to start a cluster that is running."""
    return StartError(
        f"A cluster is already running in {directory}; stop it with "
        f"`klamm down --dir {shlex.quote(str(directory))}`."
    )


def is_node_running(directory: Path, node: NodeEntry) -> bool:
    """Whether a node is still running after its supervisor was killed, which shows in the lock on
    its data directory. Its pid alone proves nothing, since another process may have it by now."""
    return node.pid is not None and is_running(directory / node.name / "data")


@contextlib.contextmanager
def socket_path(directory: Path, name: str) -> Iterator[Path]:
    """Provide the path for a new Unix socket of the cluster in `directory`, which must be locked.
    If the path would be too long there, the socket gets its own directory, which is deleted after
    the block.

    Raises:
        StartError: There is no directory with a short path that can be written.
    """
    path = directory / name
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
        with contextlib.suppress(OSError):
            path.unlink()  # Left by a killed process.
        yield path
        return
    with _short_directory(name) as temporary:
        yield Path(temporary, name)


def _short_directory(name: str) -> tempfile.TemporaryDirectory[str]:
    """A new directory, in which a socket can have this name."""
    parents = dict.fromkeys((tempfile.gettempdir(), *SHORT_DIRECTORIES))
    for parent in parents:
        with contextlib.suppress(OSError):
            temporary = tempfile.TemporaryDirectory(prefix="klamm-", dir=parent)
            if len(os.fsencode(Path(temporary.name, name))) <= SOCKET_PATH_BYTES_MAX:
                return temporary
            temporary.cleanup()
    raise StartError(
        f"A socket path can be at most {SOCKET_PATH_BYTES_MAX} bytes, and each of "
        f"{', '.join(parents)} is too long or cannot be written. Set TMPDIR to a shorter path."
    )


def _listed_directories() -> tuple[Path, ...]:
    """The directories in the list that still have a cluster."""
    try:
        lines = (state_directory() / _CLUSTER_LIST).read_text().splitlines()
    except (OSError, ValueError):
        return ()
    return tuple(Path(line) for line in lines if _holds_cluster(Path(line)))


def _holds_cluster(directory: Path) -> bool:
    try:
        return (directory / "cluster.json").is_file()
    except (OSError, ValueError):
        return False


@contextlib.contextmanager
def _write_lock() -> Iterator[None]:
    lock = os.open(state_directory(), os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
    finally:
        os.close(lock)
