"""Runs one seed of the brokers' simulator.

python -m tests.sim.brokers.replay 4711 --profile disks    one seed; prints what happened
"""

import argparse
import logging
import random
import shlex
import sys

from klamm.common.errors import KlammError
from tests.sim.brokers import (
    aftermaths,
    clones,
    copies,
    directed_late,
    directed_replication,
    directed_transactions,
    fault_profiles,
    groups,
    mismatches,
    new_disks,
    outages,
    power_failures,
    records,
    recreations,
    reset_logs,
    resignations,
    restores,
    shares,
    sick_disks,
    stories,
    stuck_metadata,
    throttles,
)
from tests.sim.brokers.world import BrokersWorld, FaultProfile, Scenario
from tests.sim.loop import SimulatedLoop

ROUNDS = 25
"""Number of faults in a run, each up to 1.5 simulated seconds after the one before."""


PROFILES: dict[str, tuple[type[Scenario], type[FaultProfile]]] = {
    "": (copies.Copies, fault_profiles.ApplicationFaults),
    "near copies": (copies.NearCopies, fault_profiles.ApplicationFaults),
    "rivals": (copies.Copies, fault_profiles.Rivals),
    "heirs": (copies.Copies, fault_profiles.Heirs),
    "movers": (copies.Copies, fault_profiles.Movers),
    "hurry": (copies.Hurry, FaultProfile),
    "early aborts": (copies.EarlyAborts, FaultProfile),
    "groups": (groups.Groups, fault_profiles.GroupFaults),
    "crowds": (groups.Groups, fault_profiles.Crowds),
    "shares": (shares.Shares, fault_profiles.GroupFaults),
    "share leaders": (shares.Shares, fault_profiles.OldLeaders),
    "records": (records.Records, fault_profiles.RecordFaults),
    "near": (records.NearRecords, fault_profiles.RecordFaults),
    "disks": (records.Records, fault_profiles.Disks),
    "power": (records.Records, fault_profiles.PowerCuts),
    "old disks": (records.Records, fault_profiles.OldDisks),
    "decay": (records.Records, fault_profiles.Decay),
    "truncation": (records.Records, fault_profiles.Truncation),
    "errors": (records.Records, fault_profiles.DiskErrors),
    "leaders": (records.EarlyRetries, fault_profiles.Leaders),
    "successors": (records.Records, fault_profiles.Successors),
    "blackouts": (records.Records, fault_profiles.Blackouts),
    "wrong years": (records.StampedByBrokers, fault_profiles.WrongYears),
    "power failures": (power_failures.PowerFailures, power_failures.Outlets),
    "released version": (power_failures.PowerFailures, power_failures.ReleasedOutlets),
    "power after changes": (aftermaths.Changing, aftermaths.PowerAfterChanges),
    "backups": (aftermaths.Changing, aftermaths.Backups),
    "lonely": (records.Records, fault_profiles.Lonely),
    "restores": (restores.Restores, FaultProfile),
    "new producers": (restores.NewProducers, FaultProfile),
    "new disks": (new_disks.NewDisks, FaultProfile),
    "replacements": (new_disks.Replacements, FaultProfile),
    "recreations": (recreations.Recreations, FaultProfile),
    "reset logs": (reset_logs.ResetLogs, FaultProfile),
    "false alarms": (outages.FalseAlarms, FaultProfile),
    "lost machines": (outages.LostMachines, FaultProfile),
    "lasting cuts": (outages.LastingCuts, FaultProfile),
    "falters": (outages.Falters, FaultProfile),
    "clones": (clones.Clones, FaultProfile),
    "stuck metadata": (stuck_metadata.StuckMetadata, FaultProfile),
    "throttles": (throttles.ThrottledMoves, FaultProfile),
    "leases": (outages.Leases, FaultProfile),
    "resignations": (resignations.Resignations, FaultProfile),
    "patient resignations": (resignations.PatientResignations, FaultProfile),
    "sick disks": (sick_disks.SickDisks, FaultProfile),
    "cold records": (records.Records, fault_profiles.ColdRecords),
    "cold copies": (copies.Copies, fault_profiles.ColdApplications),
    "cold shares": (shares.Shares, fault_profiles.ColdGroups),
    "unaware leaders": (shares.Shares, fault_profiles.UnawareLeaders),
    "regrown topics": (restores.RegrownTopics, FaultProfile),
    "failed starts": (restores.FailedStarts, FaultProfile),
    "overtaken batch": (directed_replication.OvertakenBatch, FaultProfile),
    "longer stale log": (directed_replication.LongerStaleLog, FaultProfile),
    "late replica": (directed_replication.LateReplica, FaultProfile),
    "unclean election": (directed_replication.UncleanElection, FaultProfile),
    "lost coordinator": (directed_transactions.LostCoordinator, FaultProfile),
    "compacted transaction": (directed_transactions.CompactedTransaction, FaultProfile),
    "late EndTxn": (directed_late.LateEndTxn, FaultProfile),
    "late offset commit": (directed_late.LateOffsetCommit, FaultProfile),
    "unaware coordinator": (directed_late.UnawareCoordinator, FaultProfile),
    "woken broker": (directed_late.WokenBroker, FaultProfile),
    "old coordinators": (copies.Copies, fault_profiles.OldCoordinators),
}
"""For each profile, the scenario and the faults."""


def run_seed(seed: int, profile: str = "") -> Scenario:
    """Run one seed.

    Raises:
        AssertionError: A check failed.
    """
    loop = SimulatedLoop(random.Random(seed))

    async def main() -> Scenario:
        world = BrokersWorld(loop)
        (scenario_of, faults) = PROFILES[profile]
        scenario = scenario_of(world)
        has_own_faults = isinstance(
            scenario, outages.Outages | mismatches.Mismatches | stories.Story
        )
        await world.run(scenario, faults, 0 if has_own_faults else ROUNDS)
        return scenario

    again = f"python -m tests.sim.brokers.replay {seed} --profile={shlex.quote(profile)}"
    try:
        return loop.run_world(main())
    except (AssertionError, KlammError) as error:
        raise AssertionError(f"{error}\n{again}") from error.__cause__ or error


def describe(scenario: Scenario) -> str:
    loop = scenario.world.loop
    trace = scenario.world.network.trace.hexdigest()
    return f"{loop.steps} steps, {loop.time():.1f} s, {scenario.describe()}, history {trace}"


def main() -> int:
    parser = argparse.ArgumentParser(description="Simulate whole brokers from seeds.")
    parser.add_argument("seed", type=int)
    parser.add_argument("--profile", choices=sorted(PROFILES), help="clients and kind of trouble")
    arguments = parser.parse_args()
    logging.disable()
    try:
        print(describe(run_seed(arguments.seed, arguments.profile or "")))
    except AssertionError as error:
        print(error)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
