"""Keeps files from other users: they hold records, passwords, or password hashes."""

import os
from pathlib import Path


def create_only_private_files() -> None:
    """Set this process's umask. A library must not do that; it uses `replace_file`."""
    os.umask(0o077)


def replace_file(path: Path, content: str | bytes) -> None:
    """Write a file that only its owner can read. Readers get either the old or the new content."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    temporary.unlink(missing_ok=True)
    temporary.touch(0o600, exist_ok=False)
    temporary.write_bytes(content.encode() if isinstance(content, str) else content)
    temporary.replace(path)
