"""The interactive part of `klamm verify`: it shows progress, and handles Ctrl-C and --duration."""

import asyncio
import shutil
import signal
import sys
from collections.abc import Callable
from contextlib import suppress

import typer

from klamm.common.formatting import format_count
from klamm_tools.cli.output import tolerating_closed
from klamm_tools.terminal import printable
from klamm_tools.verify import report
from klamm_tools.verify.check import Check
from klamm_tools.verify.metadata_check import MetadataCheck
from klamm_tools.verify.narration import Narrator

TICK_S = 0.25

LOGGED_PROGRESS_MS = 2_000
"""How often progress is printed if standard error is not a terminal."""

REPEATED_SIGNAL_MS = 1_000
"""A signal this soon after the traffic has stopped is ignored: `timeout` and `uv run` can deliver
one signal twice."""

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_CLEAR_LINE = "\r\x1b[K"


class Session:
    """Runs a check, and narrates it on standard error."""

    def __init__(
        self,
        check: Check,
        duration_s: float,
        name_controller: Callable[[int], str],
        *,
        start_timeout_s: float,
    ) -> None:
        """
        Args:
            duration_s: How long to send records, unless the user presses Ctrl-C.
            name_controller: Returns the name of the controller with a given id.
            start_timeout_s: The duration starts once records are flowing in every partition, or
                after this time.
        """
        self._check = check
        self._duration_s = duration_s
        self._name_controller = name_controller
        self._start_timeout_s = start_timeout_s
        self._stopped_ms: int | None = None
        self._is_terminal = sys.stderr.isatty()
        self._next_progress_ms = LOGGED_PROGRESS_MS
        self._narrator = Narrator(name_controller)
        self._producer_errors: dict[int, str] = {}
        """For each partition, the last error that was printed, so that it is not repeated."""
        self._obstacles: set[tuple[int, str]] = set()
        """The partitions and obstacles that were printed. Retries often alternate between two."""
        self._printed: set[str] = set()

    async def run(self) -> report.Report:
        """Run the check to its end. The first Ctrl-C starts the final read; the second ends it."""
        loop = asyncio.get_running_loop()
        check_task = asyncio.create_task(self._check.run())
        timer_task = asyncio.create_task(self._time_traffic())
        for number in _STOP_SIGNALS:
            loop.add_signal_handler(number, self._on_signal, check_task)
        try:
            while not check_task.done():
                await asyncio.wait([check_task], timeout=TICK_S)
                self._show_interruptions(is_last=check_task.done())
                if check_task.done():
                    break  # The report gives the remaining obstacles, and nothing waits any more.
                self._show_errors()
                self._show_metadata_problems()
                self._show_progress()
        finally:
            timer_task.cancel()
            for number in _STOP_SIGNALS:
                loop.remove_signal_handler(number)
                # Only the report and a bounded cleanup remain, and the exit status must survive.
                signal.signal(number, signal.SIG_IGN)
            self._write("")
        with suppress(asyncio.CancelledError):
            check_task.result()
        return self._check.report()

    async def _time_traffic(self) -> None:
        """Say when the user can start breaking things, and stop the traffic after the duration."""
        stop_hint = f"Press Ctrl-C for the verdict, or wait {self._duration_s:,g} s."
        async with asyncio.TaskGroup() as tasks:
            starting = tasks.create_task(self._announce_start(stop_hint))
            await asyncio.wait([starting], timeout=self._start_timeout_s)
            if (silent := self._silent_partitions()) and not self._check.stop.is_set():
                self._print(
                    f"Still waiting for records in {report.partition_names(silent)}. {stop_hint}"
                )
            await asyncio.sleep(self._duration_s)
            self._stop_traffic()

    async def _announce_start(self, stop_hint: str) -> None:
        while not self._check.stop.is_set():
            if not self._silent_partitions():
                self._print(f"Records are flowing, so you can break things now. {stop_hint}")
                return
            await asyncio.sleep(TICK_S)

    def _silent_partitions(self) -> list[int]:
        return [check.partition for check in self._check.partitions if not check.is_flowing]

    def _on_signal(self, check_task: asyncio.Task[None]) -> None:
        if self._stopped_ms is None:
            self._stop_traffic()
        elif self._check.elapsed_ms() - self._stopped_ms >= REPEATED_SIGNAL_MS:
            check_task.cancel()

    def _stop_traffic(self) -> None:
        if self._stopped_ms is None:
            self._stopped_ms = self._check.elapsed_ms()
            self._check.stop.set()
            self._print("Stopped sending. Rereading the topic; press Ctrl-C to give up.")

    def _show_interruptions(self, *, is_last: bool) -> None:
        check = self._check
        for sentence in self._narrator.update(
            check.elapsed_ms(), check.take_ended(), check.ongoing(), is_last=is_last
        ):
            self._print(sentence)

    def _show_errors(self) -> None:
        errors = dict(self._check.take_producer_errors())
        for names, reason in report.by_reason(_take_new_problems(errors, self._producer_errors)):
            self._print(f"Restarting the producer for {names}: {reason}.")
        obstacles = {
            (check.partition, check.reader.obstacle)
            for check in self._check.partitions
            if check.reader.obstacle is not None
        }
        for names, reason in report.by_reason(sorted(obstacles - self._obstacles)):
            self._print(self._waiting_text(names, reason))
        self._obstacles |= obstacles

    def _show_metadata_problems(self) -> None:
        metadata = self._check.metadata
        if not isinstance(metadata, MetadataCheck):
            return
        for controller_id in sorted(metadata.history.stale_controller_ids):
            self._print_once(
                f"A linearizable read at {self._name_controller(controller_id)} missed committed "
                "metadata, so the check will fail."
            )
        if metadata.obstacle is not None:
            self._print_once(self._waiting_text("the quorum", metadata.obstacle))

    def _waiting_text(self, subject: str, reason: str) -> str:
        timeout_s = self._check.options.recovery_timeout_s
        return f"Waiting for {subject} to recover, for up to {timeout_s:g} s: {reason}."

    def _show_progress(self) -> None:
        check = self._check
        if check.stop.is_set():
            reread_count = sum(partition.reader.reread_count for partition in check.partitions)
            unfinished_count = sum(not partition.is_finished for partition in check.partitions)
            progress = (
                f"{reread_count:,} reread, "
                f"{unfinished_count} of {len(check.partitions)} partitions left"
            )
        else:
            progress = (
                f"{check.acknowledged_count:,} acknowledged, {check.consumed_count:,} consumed"
            )
            if isinstance(check.metadata, MetadataCheck):
                progress += (
                    f", {format_count(check.metadata.history.acknowledged, 'metadata change')}"
                )
        if self._is_terminal:
            # A line that wraps could not be overwritten.
            self._write(self._stamped(progress)[: shutil.get_terminal_size().columns - 1])
        elif check.elapsed_ms() >= self._next_progress_ms:
            self._next_progress_ms = check.elapsed_ms() + LOGGED_PROGRESS_MS
            self._print(progress)

    def _print(self, sentence: str) -> None:
        self._write(f"{self._stamped(printable(sentence))}\n")

    def _print_once(self, sentence: str) -> None:
        if sentence not in self._printed:
            self._printed.add(sentence)
            self._print(sentence)

    def _stamped(self, text: str) -> str:
        minutes, seconds = divmod(self._check.elapsed_ms() // 1_000, 60)
        return f"[{minutes:02}:{seconds:02}] {text}"

    def _write(self, text: str) -> None:
        """Write to standard error. In a terminal, this replaces the progress line."""
        with tolerating_closed(sys.stderr, on_closed=self._stop_traffic):
            typer.echo(f"{_CLEAR_LINE if self._is_terminal else ''}{text}", err=True, nl=False)


def _take_new_problems(problems: dict[int, str], printed: dict[int, str]) -> list[tuple[int, str]]:
    """Return the (partition, reason) pairs that `printed` lacks, and add them to it."""
    new = sorted(problems.items() - printed.items())
    printed.update(new)
    return new
