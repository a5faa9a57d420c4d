"""The table and the picture of a run."""

from importlib import import_module
from pathlib import Path

from rich import box
from rich.table import Table

from tests.soak import resources
from tests.soak.faults import LASTING
from tests.soak.resources import PERIODS, RESOURCES
from tests.soak.trial import CLIENTS, Outcome


def table(outcome: Outcome) -> Table:
    """What the clients have done, which faults there were, and what each node has used."""
    title = f"{outcome.run_s / 60:.0f} minutes, {outcome.written_bytes / 1e9:.1f} GB written"
    result = Table(title=title, box=box.SIMPLE, show_header=False)
    for name, work in outcome.work.items():
        stall = f"longest wait {work.longest_stall_s:.0f} s"
        result.add_row(name, f"{work.count:,} {work.unit}", stall)
    result.add_section()
    for kind, count in sorted(outcome.faults.items()):
        result.add_row(kind, f"{count:,}")
    for resource in RESOURCES:
        result.add_section()
        result.add_row(resource.name, f"medians of {PERIODS} periods", "highest", style="bold")
        for (node, sampled), series in outcome.samples.items():
            if sampled is resource:
                medians = resources.levels(series, outcome.run_s)
                trend = " → ".join(map(_number, medians)) or "the run is too short"
                result.add_row(f"  {_label(node)}", trend, _number(max(y for _, y in series)))
    return result


def draw(outcome: Outcome, file: Path) -> None:
    """Draw what each node has used over time. The file's suffix chooses the format."""
    pyplot = import_module("matplotlib.pyplot")
    figure, panels = pyplot.subplots(
        len(RESOURCES), sharex=True, figsize=(9, 11), layout="constrained"
    )
    nodes = sorted({node for node, _ in outcome.samples} - {CLIENTS})
    for axes, resource in zip(panels, RESOURCES, strict=True):
        for index, node in enumerate(nodes):
            series = outcome.samples.get((node, resource), [])
            axes.plot(
                [at_s / 60 for at_s, _ in series],
                [value for _, value in series],
                color=f"C{index}",
                label=_label(node),
                linewidth=1.3 if node in LASTING else 0.5,
                zorder=3 if node in LASTING else 2,
            )
        warm_up_s = min(resources.warm_up_s(outcome.run_s), outcome.run_s)
        axes.axvspan(0, warm_up_s / 60, color="0.92", label="warm-up")
        axes.set(ylabel=resource.name, ylim=0, xlim=(0, outcome.run_s / 60))
    panels[-1].set(xlabel="minutes")
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside upper center", ncols=4)
    figure.savefig(file)


def _label(node: str) -> str:
    return f"{node}, never restarted" if node in LASTING else node


def _number(value: float) -> str:
    return f"{value:,.1f}".removesuffix(".0")
