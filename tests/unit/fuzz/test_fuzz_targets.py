"""Each fuzz target in tests/fuzz runs for a moment.

Invalid input must raise one of the documented errors, and take limited time and memory.
"""

import threading
from pathlib import Path
from random import Random

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from tests.fuzz.engine import HangError, attempt, corpus, fuzz
from tests.fuzz.mutation import mutate
from tests.fuzz.target import Target, memory_max, memory_of
from tests.fuzz.targets import TARGETS

targets = pytest.mark.parametrize("target", TARGETS.values(), ids=TARGETS)
fixed = settings(
    derandomize=True,
    max_examples=50,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)
INPUTS = 600
MEASURED = 25
"""Targets with a share below 1 are slow, and get so much fewer inputs."""


def quiet(_: str) -> None:
    """Prints no progress."""


@pytest.mark.slow
@targets
@given(data=st.binary(max_size=300))
@example(data=b"")
@example(data=bytes(300))
@example(data=b"\xff" * 300)
@fixed
def test_random_bytes(target: Target, data: bytes) -> None:
    target.check(data)


@pytest.mark.slow
@targets
@given(seed=st.integers(0, 2**32))
@fixed
def test_valid_and_mutated_inputs(target: Target, seed: int) -> None:
    random = Random(seed)
    data = target.grow(random)
    target.check(data)
    for _ in range(min(3, round(target.share))):
        target.check(mutate(data, random))


@pytest.mark.slow
@targets
def test_some_but_not_all_mutated_inputs_are_valid(target: Target) -> None:
    inputs = round(INPUTS * min(1, target.share))
    result = fuzz(target, inputs, 1, quiet)
    assert inputs // 20 < result.read < inputs


@targets
def test_inputs_that_failed_before(target: Target) -> None:
    for path in corpus(target):
        attempt(target, path.read_bytes())


@pytest.mark.slow
@targets
def test_memory_is_in_proportion_to_the_input(target: Target) -> None:
    random = Random(3)
    target.check(target.grow(random))  # Memory that is allocated only once, at the first use.
    for path in corpus(target):
        data = path.read_bytes()
        assert memory_of(target, data) < memory_max(data), path.name
    for _ in range(round(MEASURED * min(1, target.share))):
        data = mutate(target.grow(random), random)
        assert memory_of(target, data) < memory_max(data), data.hex()


def test_a_failing_input_is_saved_and_ends_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fragile(data: bytes) -> bool:
        return data[1] == 1

    monkeypatch.setattr("tests.fuzz.engine.CRASHERS", tmp_path)
    target = Target(name="fragile", grow=lambda random: b"\x00\x01", check=fragile, share=1)
    with pytest.raises(SystemExit, match=r"fragile: input .* IndexError"):
        fuzz(target, 1_000, 0, quiet)
    (kept,) = (tmp_path / "fragile").iterdir()
    with pytest.raises(IndexError):
        fragile(kept.read_bytes())


def test_waiting_does_not_count_as_processor_time(monkeypatch: pytest.MonkeyPatch) -> None:
    def waits(data: bytes) -> bool:
        threading.Event().wait(0.3)
        return True

    monkeypatch.setattr("tests.fuzz.engine.SECONDS_MAX", 0.05)
    assert attempt(Target(name="waits", grow=lambda _: b"", check=waits, share=1), b"")


def test_a_hang_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    def endless(data: bytes) -> bool:
        while True:
            pass

    monkeypatch.setattr("tests.fuzz.engine.SECONDS_MAX", 0.05)
    with pytest.raises(HangError):
        attempt(Target(name="endless", grow=lambda _: b"", check=endless, share=1), b"")
