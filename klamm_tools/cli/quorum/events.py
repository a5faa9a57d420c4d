"""`klamm quorum events`: what each controller has recently seen and done in Raft."""

from datetime import datetime
from typing import Any

import typer

from klamm.common.errors import CommandError
from klamm.common.ids import NO_NODE
from klamm.quorum_status.event_codec import entries_from_wire
from klamm.quorum_status.event_wording import describe_event
from klamm.quorum_status.events import EventEntry, EventKind
from klamm.quorum_status.status import ControllerStatus, QuorumStatus
from klamm.quorum_status.wording import Names
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.cli import diagnosis, output
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption
from klamm_tools.cli.target import FOREVER_S


@pass_connection
def events(connection: Connection, format_: OutputOption = Output.TABLE) -> None:
    """Show each controller's recent Raft events: lost leaders, votes, elections and truncations.

    The command also works without a majority. A controller keeps its last 100 events in memory, so
    a restart clears them. Its log has them too, except for repeated attempts. A repeated event is
    shown once, when it first happened, with a count. Each controller uses its own clock.

    \b
    klamm quorum events
    klamm quorum events -o json | jq '.[].events[]? | select(.kind == "became_leader")'
    """
    directory = connection.target.directory

    async def work(controllers: ControllerApi) -> QuorumStatus:
        from klamm.v1.quorum_pb2 import DescribeQuorumRequest

        request = DescribeQuorumRequest(include_events=True)
        status = await diagnosis.quorum_status(controllers, directory, request)
        if not status.survey.views:
            raise diagnosis.error_of(status, directory)
        if all(view.description is None for view in status.survey.views):
            raise CommandError(
                "No controller has returned its events. If the cluster has ACLs, this command "
                "needs CLUSTER_ACTION on the cluster."
            )
        return status

    status = connection.call_controllers(work, at_most_s=FOREVER_S, needs_majority=False)
    if format_ is Output.JSON:
        output.write_json(
            [_controller_json(controller, status.name) for controller in status.controllers]
        )
        return
    now = datetime.now().astimezone()
    typer.echo(
        "\n\n".join(
            _controller_text(controller, status.name, now) for controller in status.controllers
        )
    )


def _entries(controller: ControllerStatus) -> list[EventEntry] | None:
    """None if the controller has not described itself."""
    if controller.view is None or controller.view.description is None:
        return None
    return entries_from_wire(controller.view.description.responder_events)


def _controller_text(controller: ControllerStatus, names: Names, now: datetime) -> str:
    entries = _entries(controller)
    if entries is None:
        return f"{controller.name} ({controller.state}): its events are unknown"
    lines = [controller.name if entries else f"{controller.name}: no events since it started"]
    for entry in entries:
        line = f"  {output.time_text(entry.first_ms, now)}  {describe_event(entry.event, names)}"
        if entry.count > 1:
            line += f" ({entry.count} times, last at {output.time_text(entry.last_ms, now)})"
        lines.append(line)
    return "\n".join(lines)


def _controller_json(controller: ControllerStatus, names: Names) -> dict[str, Any]:
    entries = _entries(controller)
    return {
        "name": controller.name,
        "id": controller.id,
        "events": None if entries is None else [_entry_json(entry, names) for entry in entries],
    }


def _entry_json(entry: EventEntry, names: Names) -> dict[str, Any]:
    """Fields that do not apply to the event's kind are null."""
    event = entry.event
    is_truncation = event.kind is EventKind.TRUNCATED
    return {
        "kind": event.kind.name.lower(),
        "what": describe_event(event, names),
        "epoch": event.epoch,
        "peer_id": None if event.peer_id == NO_NODE else event.peer_id,
        "pre_vote": event.pre_vote,
        "loss": event.loss.name.lower() if event.loss else None,
        "refusal": event.refusal.name.lower() if event.refusal else None,
        "granting_voters": list(event.granting_voters) or None,
        "offset": event.offset if is_truncation else None,
        "record_count": event.record_count if is_truncation else None,
        "count": entry.count,
        "first_at_ms": entry.first_ms,
        "last_at_ms": entry.last_ms,
    }
