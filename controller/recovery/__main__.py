"""The program behind `klamm quorum recover` and `klamm metadata restore`."""

import argparse
import asyncio
import getpass
import json
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from controller.recovery.compare import Comparison, compare
from controller.recovery.inspection import Survivor, inspect, locate, read_meta, records_from
from controller.recovery.new_quorum import begin_new_quorum, divergence
from controller.recovery.restore import RestoreResult, restore
from klamm.common.clock import SystemClock
from klamm.common.errors import KlammError, StartError
from klamm.common.ids import format_uuid
from klamm.config.restore_keys import PAUSE_NOTE
from klamm.directory import DataDirectory, hold_lock
from klamm.storage.files import SystemFiles

RECORDS_SHOWN_MAX = 10
"""How many records to show from each log, starting where the logs diverge."""


def main(arguments: list[str] | None = None) -> int:
    """Run the command. Returns the exit code: 0, or 1 if recovery was refused or has failed."""
    options = _parser().parse_args(arguments)
    try:
        with ExitStack() as locks:
            if options.restore is None:
                _recover(options, locks)
            else:
                _restore(options, locks)
    except (KlammError, OSError) as error:
        sys.stderr.write(f"klamm: {error}\n")
        return 1
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="klamm quorum recover")
    parser.add_argument("--dir", action="append", required=True, type=Path)
    parser.add_argument("--restore", type=Path)
    parser.add_argument("--voter", type=int)
    parser.add_argument("--dry-run", action="store_true")
    parser.add_argument("--yes", action="store_true")
    parser.add_argument("--output", choices=("table", "json"), default="table")
    return parser


def _recover(options: argparse.Namespace, locks: ExitStack) -> None:
    files = SystemFiles()
    paths = list(map(locate, options.dir))
    if len({path.resolve() for path in paths}) < len(paths):
        raise StartError("A directory is listed twice.")
    locked = {path: locks.enter_context(hold_lock(path)) for path in paths}
    comparison = compare([inspect(files, path) for path in paths], options.voter)
    description = describe(files, comparison)
    if options.output == "table":
        _print(_format_comparison(description))
    report = None
    if not options.dry_run:
        _confirm(comparison, is_confirmed=options.yes)
        chosen = comparison.chosen
        if not locked[chosen.path]:
            meta = chosen.meta
            directory = DataDirectory.open(chosen.path, meta.cluster_id, meta.node_id)
            locks.callback(directory.close)
        report = asyncio.run(begin_new_quorum(files, comparison, SystemClock(), getpass.getuser()))
    if options.output == "json":
        _print(json.dumps({**description, **_outcome_json(report)}, indent=2))
    elif report is None:
        _print("Nothing was changed.")
    else:
        _print(
            f"Node {comparison.chosen.meta.node_id} is the only voter as of epoch "
            f"{comparison.new_epoch}. Its log continues at a much higher offset. Report: {report}"
        )
        _print(PAUSE_NOTE)


def _outcome_json(report: Path | None) -> dict[str, str | None]:
    if report is None:
        return {"account": None, "next_step": None}
    return {"account": str(report), "next_step": PAUSE_NOTE}


def _restore(options: argparse.Namespace, locks: ExitStack) -> None:
    files = SystemFiles()
    path = locate(options.dir[0])
    meta = read_meta(files, path)
    directory = DataDirectory.open(path, meta.cluster_id, meta.node_id)
    locks.callback(directory.close)
    result = asyncio.run(restore(files, options.restore.absolute(), path, SystemClock()))
    if options.output == "json":
        _print(json.dumps(_restore_json(result), indent=2))
        return
    end = result.backup.end
    origin = result.backup.origin
    source = "" if origin is None else f" as it was in cluster {origin.cluster_id}"
    _print(
        f"Node {meta.node_id} has the metadata up to offset {end.offset}{source}. It is the only "
        f"voter of {meta.cluster_id} as of epoch {result.epoch + 1}. Its log continues at offset "
        f"{result.end.offset}."
    )
    _print("A partition with several replicas gets a leader once all their brokers are running.")
    _print(PAUSE_NOTE)


def _restore_json(result: RestoreResult) -> dict[str, Any]:
    backup = result.backup
    origin = result.backup.origin
    return {
        "cluster_id": result.meta.cluster_id,
        "node_id": result.meta.node_id,
        "offset": backup.end.offset,
        "epoch": backup.end.epoch,
        "new_offset": result.end.offset,
        "new_epoch": result.epoch + 1,
        "from_cluster_id": None if origin is None else origin.cluster_id,
        "taken_timestamp_ms": None if origin is None else origin.taken_ms,
        "next_step": PAUSE_NOTE,
    }


def _confirm(comparison: Comparison, *, is_confirmed: bool) -> None:
    if comparison.has_majority:
        raise StartError(
            "A majority of the voters survived: start those nodes, and they will elect a leader "
            "without losing data. Nothing was changed."
        )
    if not comparison.chosen.intact:
        raise StartError(
            "All surviving logs are damaged, so no node can start from them. Nothing was changed. "
            "Restore a backup or an intact snapshot with `klamm metadata restore`."
        )
    if is_confirmed:
        return
    sys.stderr.write("Type the cluster id to continue: ")
    sys.stderr.flush()
    if sys.stdin.readline().strip() != comparison.chosen.meta.cluster_id:
        raise StartError("That is not the cluster id. Nothing was changed.")


def describe(files: SystemFiles, comparison: Comparison) -> dict[str, Any]:
    """Return the comparison as JSON-compatible data for the operator to review."""
    chosen = comparison.chosen
    voters = comparison.voters
    return {
        "cluster_id": chosen.meta.cluster_id,
        "voters": [] if voters is None else list(voters.ids),
        "has_majority": comparison.has_majority,
        "chosen": chosen.meta.node_id,
        "chosen_votes": comparison.chosen_is_voter,
        "unknown_from_offset": chosen.end_offset,
        "new_epoch": comparison.new_epoch,
        "survivors": [_survivor(files, comparison, survivor) for survivor in comparison.survivors],
    }


def _survivor(files: SystemFiles, comparison: Comparison, survivor: Survivor) -> dict[str, Any]:
    ends = [end for end in comparison.common_ends.values() if end is not None]
    common = comparison.common_ends.get(survivor.meta.node_id)
    begin_at = min(ends, default=None) if survivor is comparison.chosen else common
    records: list[str] = []
    if begin_at is not None:
        records = records_from(files, survivor, begin_at, RECORDS_SHOWN_MAX)
    return {
        "node_id": survivor.meta.node_id,
        "directory_id": format_uuid(survivor.meta.directory_id),
        "path": str(survivor.path),
        "epoch": survivor.epoch,
        "last_epoch": survivor.last_epoch,
        "log_start_offset": survivor.start,
        **({} if survivor is comparison.chosen else divergence(comparison, survivor.meta.node_id)),
        "end_offset": survivor.end_offset,
        "whole": survivor.intact,
        "notices": list(survivor.notices),
        "records_after_common_end": records,
    }


def _format_comparison(description: dict[str, Any]) -> str:
    heading = (
        f"Cluster {description['cluster_id']}, voters {description['voters']} according to the "
        "chosen log."
    )
    lines = [heading]
    for node in description["survivors"]:
        lines.append(
            f"  node {node['node_id']}: epoch {node['epoch']}, log {node['log_start_offset']} to "
            f"{node['end_offset']}, last epoch {node['last_epoch']}  ({node['path']})"
        )
        lines += [f"    ! {notice}" for notice in node["notices"]]
        if node["node_id"] != description["chosen"]:
            common = node["common_end"]
            dropped = node["records_not_in_chosen"]
            where = "up to an unknown offset" if common is None else f"up to offset {common}"
            lines.append(f"    matches the chosen log {where}; records to be dropped: {dropped}")
        if node["records_after_common_end"] and node["node_id"] == description["chosen"]:
            lines.append("    records that are kept, but missing from some of the other logs:")
        lines += [f"    {record}" for record in node["records_after_common_end"]]
    lines.append(
        f"Node {description['chosen']} was chosen to be the only voter as of epoch "
        f"{description['new_epoch']}."
    )
    if not description["chosen_votes"]:
        lines.append(
            "  ! It is not a voter according to this log: it was removed, or was an observer. Are "
            f"voters {description['voters']} permanently lost?"
        )
    lines.append(
        f"Committed records from offset {description['unknown_from_offset']} onward may be lost, "
        "because they may have existed only on the lost voters."
    )
    return "\n".join(lines)


def _print(line: str) -> None:
    sys.stdout.write(f"{line}\n")


if __name__ == "__main__":
    sys.exit(main())
