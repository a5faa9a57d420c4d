"""`klamm metadata backup`: writes the cluster's metadata to a file.

    controller ──chunks──▶ .FILE.PID.part ──fsync, verify──▶ rename ─▶ FILE

If anything fails, FILE does not change.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from klamm.common.data_format import FormatError, describe_mismatch
from klamm.common.errors import CommandError
from klamm.storage.files import Files, SystemFiles
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.cli import output
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption

if TYPE_CHECKING:
    from klamm.metadata.backup import Backup

BACKUP_S_MAX = 3_600.0
"""The timeout for the whole backup. `--timeout` limits the pause between chunks."""

Progress = Callable[[int, int], None]
"""Called with the number of records and bytes so far."""


@pass_connection
def backup(
    connection: Connection,
    path: Annotated[Path, typer.Argument(metavar="FILE", help="The backup file to write.")],
    force: Annotated[
        bool, typer.Option("--force", help="Overwrite the file if it exists.")
    ] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Write all committed metadata to a file: topics, configs, brokers, ACLs, and so on.

    The cluster remains available. The file is verified before it is moved into place.
    `klamm metadata restore` creates a new cluster from it. A backup does not contain the topics'
    records, which remain on the brokers.

    \b
    klamm metadata backup monday.backup
    klamm metadata backup --force /backups/klamm --controller localhost:9093 -o json
    klamm metadata dump --log-dir monday.backup
    """
    files = SystemFiles()
    path = path.absolute()
    _check_destination(path, force=force)
    temporary = path.with_name(f".{path.name}.{os.getpid()}.part")

    async def work(controllers: ControllerApi) -> None:
        with _progress_line() as progress:
            await receive(controllers, temporary, connection.timeout_ms, progress)

    try:
        connection.call_controllers(work, at_most_s=BACKUP_S_MAX)
        _check_destination(path, force=force)
        saved_backup = finalize(files, temporary, path)
    finally:
        temporary.unlink(missing_ok=True)
    _print_summary(path, saved_backup, format_)


async def receive(
    controllers: ControllerApi, temporary: Path, timeout_ms: int, progress: Progress
) -> None:
    """Write the bytes of a backup to `temporary`, without verifying or syncing them.

    Raises:
        UnreachableError: No controller sends a backup.
        CommandError: A controller has sent the wrong chunk.
        OSError: The file cannot be written.
    """
    import aiofiles

    size_bytes = 0
    async with aiofiles.open(temporary, "wb") as file:
        async for reply in controllers.backup(timeout_ms=timeout_ms):
            if reply.position == 0:  # Another controller starts the backup again.
                await file.seek(0)
                await file.truncate()
                size_bytes = 0
            if reply.position != size_bytes:
                raise CommandError(
                    f"A controller sent data at byte {reply.position}, expected byte {size_bytes}."
                )
            await file.write(reply.chunk)
            size_bytes += len(reply.chunk)
            progress(reply.record_count, size_bytes)


def finalize(files: Files, temporary: Path, path: Path) -> "Backup":
    """Sync and verify `temporary`, and rename it to `path`.

    Raises:
        CommandError: The backup is damaged.
        OSError: The disk failed. In both cases, `path` has not changed.
    """
    file = files.open(temporary)
    try:
        file.sync()
    finally:
        file.close()
    saved_backup = _read(files, temporary)
    files.rename(temporary, path)
    files.sync_directory(path.parent)
    return saved_backup


def _check_destination(path: Path, *, force: bool) -> None:
    if path.is_dir():
        raise CommandError(f"{path} is a directory, not a file.")
    if path.exists() and not force:
        raise CommandError(
            f"{path} already exists. Choose another name, or pass --force to overwrite it."
        )
    if not path.parent.is_dir():
        raise CommandError(f"The directory {path.parent} does not exist.")


def _read(files: Files, temporary: Path) -> "Backup":
    """Read the backup from disk.

    Raises:
        CommandError: The backup is damaged, or has another data format.
    """
    from klamm.metadata.backup import read
    from klamm.storage.snapshot import CorruptSnapshotError

    try:
        saved_backup = read(files, temporary)
        if saved_backup.origin is None:
            raise CorruptSnapshotError("it has no cluster id")
    except CorruptSnapshotError as error:
        raise CommandError(
            f"The downloaded backup was damaged and has been deleted: {error}."
        ) from error
    except FormatError as error:
        raise CommandError(
            f"The cluster {describe_mismatch(error.found)}, so no backup was written. Use the "
            "version of Klamm that the cluster runs."
        ) from error
    return saved_backup


@contextmanager
def _progress_line() -> Iterator[Progress]:
    """Show the progress in one line of a terminal, and end that line afterwards."""
    if not sys.stderr.isatty():
        yield lambda *_: None
        return

    def show(record_count: int, size_bytes: int) -> None:
        typer.echo(f"\r{record_count:,} records, {size_bytes:,} bytes ", err=True, nl=False)

    try:
        yield show
    finally:
        typer.echo("", err=True)


def _print_summary(path: Path, saved_backup: "Backup", format_: Output) -> None:
    summary = _json(path, saved_backup)
    if format_ is Output.JSON:
        output.write_json(summary)
        return
    typer.echo(
        f"{path}: the metadata of cluster {summary['cluster_id']} up to offset {summary['offset']} "
        f"of epoch {summary['epoch']}; {summary['topic_count']} topics, "
        f"{summary['partition_count']} partitions, {summary['broker_count']} brokers; "
        f"{summary['size_bytes']:,} bytes."
    )


def _json(path: Path, saved_backup: "Backup") -> dict[str, Any]:
    assert saved_backup.origin is not None, "looked at when it was read"
    topics = saved_backup.image.topics.by_id
    return {
        "file": str(path),
        "size_bytes": len(saved_backup.data),
        "record_count": saved_backup.record_count,
        "cluster_id": saved_backup.origin.cluster_id,
        "offset": saved_backup.end.offset,
        "epoch": saved_backup.end.epoch,
        "taken_timestamp_ms": saved_backup.origin.taken_ms,
        "taken_by": saved_backup.origin.taken_by,
        "topic_count": len(topics),
        "partition_count": sum(len(topic.partitions) for topic in topics.values()),
        "broker_count": len(saved_backup.image.brokers),
    }
