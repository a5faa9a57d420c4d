"""Rejects volumes with an incompatible data format, before the container does anything else."""

from pathlib import Path

from klamm.config.load import with_former_directory
from klamm.config.settings import Problems, resolve
from klamm.directory import check_format, check_roles
from klamm.storage.files import SystemFiles
from klamm_tools.container.plan import NodePlan, Plan, RunKlammUp, UndecidedPlan, ZooKeeperPlan

RECREATE_ADVICE = (
    "remove the volumes of all its nodes: with Compose, run `docker compose down -v`, with the "
    "same -f as for `up`; with Helm, delete the PersistentVolumeClaims after `helm uninstall`"
)


def check(plan: Plan) -> None:
    """Check the format of the data that the plan would use.

    Raises:
        StartError: See `check_format`.
    """
    match plan:
        case RunKlammUp():
            from klamm_tools.local_cluster.processes.cluster import (
                check_data_format,  # Slow to import.
            )

            check_data_format(Path(plan.directory), RECREATE_ADVICE)
        case NodePlan():
            check_roles(resolve(with_former_directory(plan.settings), Problems()), RECREATE_ADVICE)
        case UndecidedPlan():
            check(plan.node)  # The controller in ZooKeeper's place has no directory yet.
        case ZooKeeperPlan():
            check_format(
                SystemFiles(), Path(plan.ensemble.directory, "controller"), RECREATE_ADVICE
            )
