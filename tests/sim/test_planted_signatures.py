"""Each planted bug still fits the code that it replaces.

A patch that no longer fits crashes instead of planting its bug, and otherwise only
`make test-long` would notice.
"""

import inspect
from collections.abc import Callable
from inspect import Parameter
from types import SimpleNamespace
from unittest import mock

import pytest

from tests.process.namespaces import planted as trial_bugs
from tests.sim.loading import mutants as loading
from tests.sim.mutants import REGISTRY
from tests.sim.offsets import mutants as offsets
from tests.sim.partition import mutants as partition
from tests.sim.replication import mutants as replication
from tests.soak import planted as leaks

MUTANTS = (
    *(mutant for _, mutant in REGISTRY),
    *loading.MUTANTS,
    *offsets.MUTANTS,
    *partition.MUTANTS,
    *(planted.mutant for planted in replication.PLANTED),
)

POSITIONAL = Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD


def misfit(owner: object, name: str, replacement: object) -> str:
    """Return why `replacement` cannot stand in for an attribute, or an empty string if it can."""
    if not hasattr(owner, name):
        return "does not exist"
    original = inspect.getattr_static(owner, name)
    if isinstance(original, property):
        return "is a property" if inspect.isfunction(replacement) else ""
    if isinstance(original, staticmethod | classmethod):
        original = original.__func__
    if isinstance(replacement, staticmethod | classmethod):
        replacement = replacement.__func__
    if not inspect.isfunction(inspect.unwrap(original)):
        is_data = not callable(original)
        return "is not a function" if is_data and inspect.isfunction(replacement) else ""
    if not callable(replacement):
        return "is a function"
    return rejected_call(original, replacement)


def rejected_call(original: Callable[..., object], replacement: Callable[..., object]) -> str:
    """Try the shortest and the longest call that `original` accepts."""
    parameters = list(inspect.signature(original).parameters.values())
    required = [parameter for parameter in parameters if parameter.default is Parameter.empty]
    for passed in required, parameters:
        arguments = [None for parameter in passed if parameter.kind in POSITIONAL]
        keywords = [it.name for it in passed if it.kind is Parameter.KEYWORD_ONLY]
        try:
            inspect.signature(replacement).bind(*arguments, **dict.fromkeys(keywords))
        except TypeError as error:
            return f"takes ({', '.join(parameter.name for parameter in parameters)}): {error}"
    return ""


def test_each_planted_bug_fits_what_it_replaces() -> None:
    misfits = [
        f"{mutant.name}: {name} {why}"
        for mutant in MUTANTS
        for owner, name, replacement in mutant.patches()
        if (why := misfit(owner, name, replacement))
    ]
    assert not misfits, "\n".join(misfits)


@pytest.mark.parametrize(
    "plant",
    [
        leaks.plant_in_broker,
        *(bug for _, bug in inspect.getmembers(trial_bugs, inspect.isfunction)),
    ],
)
def test_each_bug_for_real_processes_fits_what_it_replaces(plant: Callable[[], object]) -> None:
    with mock.patch.object(mock.patch, "object") as patch:
        plant()
    assert patch.call_args_list
    for (owner, name, *replacement), _ in patch.call_args_list:
        assert misfit(owner, name, replacement[0] if replacement else mock.Mock()) == "", name


@pytest.mark.parametrize(
    ("original", "replacement", "fits"),
    [
        (lambda a, b=0, *, c: None, lambda x, y=1, *, c: None, True),
        (lambda a, b=0, *, c: None, lambda *_, **__: None, True),
        (lambda a, b=0: None, lambda a: None, False),
        (lambda a, b=0: None, lambda a, b: None, False),
        (lambda a: None, lambda a, b: None, False),
        (lambda *, renamed: None, lambda *, name: None, False),
        (lambda: None, property(lambda _: None), False),
        (property(lambda _: None), lambda _: None, False),
        (property(lambda _: None), True, True),
        (1, 2, True),
        (1, lambda: 2, False),
    ],
)
def test_misfits_are_recognized(original: object, replacement: object, fits: bool) -> None:
    assert (misfit(SimpleNamespace(it=original), "it", replacement) == "") is fits


def test_a_renamed_attribute_is_recognized() -> None:
    assert misfit(SimpleNamespace(), "it", 1) == "does not exist"
