"""`python -m klamm_tools.container PROGRAM [ARGUMENT…]`: emulates the commands of other images.

    kafka-server-start [FILE] [--override KEY=VALUE]…   what `plan` decides; also any other name
    zookeeper-server-start [FILE]                       a controller in ZooKeeper's place
    zkServer start-foreground [FILE]                    the same
    zkServer status, cub …                              see `checks`

Exit status: 0 after SIGTERM, 1 with a message if something fails, 2 for an invalid command line.
"""

import os
import signal
import sys
from collections.abc import Sequence


def main(program: str, argv: Sequence[str]) -> int:
    """Run the program, whose name may have a path and `.sh`. Returns the exit status."""
    name = os.path.basename(program).removesuffix(".sh")
    is_check = name == "cub" or list(argv[:1]) == ["status"]
    if not is_check:
        # Do this before the slow imports, because a container's first process ignores a signal that
        # has no handler.
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: os._exit(0))

    from klamm.common.errors import KlammError

    try:
        return _run(name, argv)
    except KlammError as error:
        print(f"klamm: {error}", file=sys.stderr)  # noqa: T201 - for who started it
        return 1
    except KeyboardInterrupt:
        return 130


def _run(name: str, argv: Sequence[str]) -> int:
    import asyncio

    from klamm.common.errors import StartError
    from klamm.config.load import parse_arguments
    from klamm.config.settings import Problems, resolve
    from klamm.config.sources import from_environment
    from klamm.telemetry import logs
    from klamm_tools import server
    from klamm_tools.container import checks, ensemble, nodes, plan, volumes
    from klamm_tools.container.machine import RealMachine

    machine = RealMachine()
    environment = os.environ
    chosen_plan: plan.Plan
    match name, *argv:
        case "cub", *_:
            return checks.cub(argv)
        case "zkServer", "status", *files:
            file = files[0] if files else None
            return checks.status(ensemble.find(environment, file, machine).client_port)
        case ("zkServer", "start-foreground", *files) | ("zookeeper-server-start", *files):
            chosen_plan = plan.plan_zookeeper(files[0] if files else None, environment, machine)
        case "zkServer", *_:
            raise StartError("zkServer.sh supports only the commands start-foreground and status.")
        case (("zkCli" | "zookeeper-shell"), *_):
            raise StartError(
                f"{name} needs znodes, which Klamm does not have: check health with `zkServer.sh "
                "status`, and list the brokers with `klamm status`."
            )
        case _, server.DAEMON, *arguments:
            server.start_in_background("klamm_tools.container", name, *arguments)
            return 0
        case _:
            chosen_plan = plan.plan(parse_arguments(argv), environment, machine)
    volumes.check(chosen_plan)
    if isinstance(chosen_plan, plan.RunKlammUp):
        os.execvp(chosen_plan.command[0], chosen_plan.command)  # noqa: S606
    settings = resolve(from_environment(environment), Problems())
    log_format = settings.text("klamm.log.format")
    level = settings.text("klamm.log.level")
    logs.configure(log_format=log_format, level=level or "INFO", node="container")
    return asyncio.run(nodes.run(chosen_plan, environment))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2:]))
