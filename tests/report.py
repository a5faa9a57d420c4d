"""Print the planted bugs as a table in Markdown, each with the seeds that find it.

python -m tests.report

"seed" finds the bug with all checks of its simulator, and "model's seed" with the model of Raft
alone. Both are from tests/sim/seeds.json.
"""

from tests.sim import mutants
from tests.sim.model import alone

HEADER = ("planted bug", "what the code does wrong", "simulator", "faults", "seed", "model's seed")


def main() -> None:
    seeds = mutants.recorded()
    model_seeds = mutants.recorded(alone.JUDGES)
    rows = [
        (
            mutant.name,
            mutant.description,
            simulator.name,
            mutant.profile or "mixed",
            seeds.get(mutant.name, "?"),
            model_seeds.get(mutant.name, ""),
        )
        for simulator, mutant in mutants.REGISTRY
    ]
    for row in (HEADER, ("---",) * len(HEADER), *rows):
        print(f"| {' | '.join(map(str, row))} |")


if __name__ == "__main__":
    main()
