"""Identifies the code that this process runs: Klamm's version, and a digest of the nodes' source.

The version changes only with a release, so the digest tells commits apart. Both are read when this
module is imported: during an upgrade, the files are replaced while the node still runs.
"""

import hashlib
from importlib import metadata
from pathlib import Path

DIGEST_CHARACTERS = 12


def digest_of(package: Path) -> str:
    """A digest of the source of controllers, brokers and the library, as hexadecimal digits. It is
    the same in a clone, an installed wheel and the image.

    Args:
        package: The directory of the package `klamm`.
    """
    installed = package / "_nodes"  # See klamm/run_node.py.
    nodes = installed if installed.exists() else package.parent
    library = [path for path in package.rglob("*.py") if installed not in path.parents]
    digest = hashlib.sha256()
    for paths in ((nodes / "broker").rglob("*.py"), (nodes / "controller").rglob("*.py"), library):
        for path in sorted(paths, key=str):
            digest.update(path.read_bytes())
    return digest.hexdigest()[:DIGEST_CHARACTERS]


def _installed_version() -> str:
    try:
        return metadata.version("klamm")
    except metadata.PackageNotFoundError:
        return "unknown"


VERSION = _installed_version()
DIGEST = digest_of(Path(__file__).parents[1])
