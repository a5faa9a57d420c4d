"""Manages the top-level meta.properties file of a node that is both broker and controller.

Each role has its own directory, LOG_DIR/broker or LOG_DIR/controller, with its own meta.properties.
But scripts written for Kafka read LOG_DIR/meta.properties to find out whether the node is formatted
and what its ids are, so Klamm writes that file too. The line `process.roles=broker,controller`
distinguishes it from the file in a real data directory.
"""

from pathlib import Path

from klamm.config import node
from klamm.config.properties import read_properties
from klamm.config.settings import Settings

META_PROPERTIES = "meta.properties"
MARK = "process.roles=broker,controller"


def has_mark(text: str) -> bool:
    """Whether this meta.properties text belongs to a node with both roles."""
    return MARK in text.splitlines()


def is_marked(directory: Path) -> bool:
    """Whether the directory is known to be the LOG_DIR of a node with both roles. An unreadable
    file counts as a data directory's, so the error is reported when that directory is opened."""
    try:
        return has_mark((directory / META_PROPERTIES).read_text(errors="replace"))
    except OSError:
        return False


def mark(settings: Settings, cluster_id: str, node_id: int) -> None:
    """Write LOG_DIR/meta.properties if the node has both roles and LOG_DIR is not itself a data
    directory.

    The ids are those of the broker's directory if it is formatted, and otherwise the given ones.

    Raises:
        OSError: The file cannot be written.
    """
    from klamm.storage.checkpoint import write_atomically  # Slow to import, and rarely needed.
    from klamm.storage.files import SystemFiles

    base = Path(node.log_dirs(settings)[0])
    directories = {role: Path(path) for role, path in node.data_directories(settings).items()}
    path = base / META_PROPERTIES
    if len(directories) < 2 or base in directories.values():
        return
    if path.exists() and not is_marked(base):
        return
    ids = {"cluster.id": cluster_id, "node.id": str(node_id)}
    broker_meta = directories["broker"] / META_PROPERTIES
    if broker_meta.exists():
        entries = read_properties(broker_meta.read_text(errors="replace"))
        ids |= {entry.key: entry.value for entry in entries if entry.key in ids}
    lines = ("version=1", *(f"{key}={value}" for key, value in ids.items()), MARK)
    content = "".join(f"{line}\n" for line in lines).encode()
    if not path.exists() or path.read_bytes() != content:
        base.mkdir(parents=True, exist_ok=True)
        write_atomically(SystemFiles(), path, content)
