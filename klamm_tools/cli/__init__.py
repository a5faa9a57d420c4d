"""The `klamm` command.

    app ── cluster    up, down
        ├─ nodes      kill, stop, pause, resume, start, restart, cut, logs
        ├─ quorum     describe, transfer, add, …   ╮
        ├─ status     leaders, nodes and problems  │
        ├─ brokers    list                         │
        ├─ topics     create, list, describe, …    ├─▶ connection (options) ─▶ target ─▶ gRPC
        ├─ metadata   dump, backup, restore        │
        ├─ history    events, why                  ╯
        ├─ records    produce, consume             ╮
        ├─ reassign   moves partitions             ┴─▶ klamm_tools.admin_client ─▶ Kafka's protocol
        ├─ console    serves klamm_tools.http
        ├─ verify     runs klamm_tools.verify; verify_session shows its progress
        ├─ sweep      runs klamm_tools.sweep with a command
        ├─ config     check, reference
        └─ tour       a demonstration, with tour_script and tour_group

    container    finds the cluster of a container, for `docker exec`
    network      interfaces for network access, which tests replace
    diagnosis    explains why the controllers do not respond
    log_files    reads the metadata log from a node's files
    partition_files  reads the records in a partition's directory
    backup       `klamm metadata backup`
    conditional  sends changes with --if-unchanged-since to the controllers
    config_check  runs a node's checks of its configuration
    throttle     sets and removes the throttle of `reassign`
    copy_progress  estimates how much longer a reassignment will take
    stuck_moves  explains why a reassignment cannot complete
    debounce     tells lasting conditions from brief ones, for a command that polls
    output       prints tables, JSON and messages

Tasks that Kafka's own commands do just as easily have no `klamm` command: see `kafka_cli`.

Results go to standard output, as a table or JSON. Messages go to standard error. Exit status: 0
success, 1 failure, 2 wrong usage, 3 the cluster cannot be reached. Commands import their modules
when they run, so that `--help` is quick.
"""

import sys

from klamm.common.gc_tuning import collect_rarely
from klamm.common.interrupts import repeat_lost_interrupts


def main() -> None:
    """Run the `klamm` command. Ctrl-C during the imports exits without a traceback."""
    collect_rarely()
    repeat_lost_interrupts()
    try:
        if sys.argv[1:2] in (["up"], ["tour"]):
            from klamm_tools.local_cluster.processes.fork_server import fork_server

            fork_server.prepare()  # Start it now, so that it loads in parallel with our imports.
        from klamm_tools.cli import app
    except KeyboardInterrupt:
        sys.exit(130)
    app.main()
