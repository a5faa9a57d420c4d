"""The names of the active controller's periodic tasks, which tools show when one keeps failing."""

from enum import StrEnum


class PeriodicTask(StrEnum):
    """A decision that the active controller makes by itself; see controller/active."""

    FENCE_BROKER = "FenceBroker"
    CONTINUE_FAILOVER = "ContinueFailover"
    ELECT_LEADERS = "ElectLeaders"
    BOOTSTRAP = "Bootstrap"
    NO_OP = "NoOp"


FAILOVER_TASKS = frozenset({PeriodicTask.FENCE_BROKER, PeriodicTask.CONTINUE_FAILOVER})
"""While one of these tasks fails, the metadata may list dead brokers as leaders and in ISRs."""

REPAIR_GUIDE = "'Repair a failing task' in docs/how-to/monitor-a-cluster.md"
