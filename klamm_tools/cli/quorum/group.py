"""Assembles the subcommands of `klamm quorum`."""

from klamm_tools.cli.quorum import events, recover, voters
from klamm_tools.cli.quorum.describe import app

app.command("events")(events.events)
voters.add_to(app)
app.command("recover")(recover.recover)

__all__ = ["app"]
