"""The timeout of a job that has several parts, and what it says if it stops."""

import asyncio

import pytest

from klamm.common.errors import ApiError, ErrorCode
from klamm_tools.admin_client.job import CONCURRENT_MAX, Job
from tests.deadline import DEADLINE_S


@pytest.mark.parametrize("restarts", [False, True])
async def test_only_a_finished_part_restarts_the_timeout(
    restarts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = asyncio.get_running_loop().time()
    began_s = now_s
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now_s)
    shown: list[str] = []
    job = Job(restarts_timeout=restarts, show=shown.append)
    deadlines = []
    async with job.timeout(DEADLINE_S) as timeout:
        for _ in job.parts("abcde", "deleting topics", 2):
            now_s += 1
            deadlines.append(round((timeout.when() or 0) - DEADLINE_S - began_s))
    assert deadlines == ([0, 1, 2] if restarts else [0, 0, 0])
    assert shown[::2] == [f"Deleting topics: {done} of 5" for done in (0, 2, 4)]
    assert shown[-1] == job.unfinished == ""


def test_a_job_that_stops_says_what_it_has_done() -> None:
    job = Job()
    parts = job.parts("abcdefg", "deleting topics", 2)
    next(parts)
    assert job.unfinished == "Stopped deleting topics after 0 of 7."
    job.record("a", None)
    job.record("b", ApiError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "no"))
    next(parts)
    job.record("d", None)
    assert job.unfinished == (
        "Stopped deleting topics: 2 of 7 are done. Done: a, d. Refused: b "
        "(TOPIC_AUTHORIZATION_FAILED). Outcome unknown: c. The other 3 were not tried."
    )


async def test_after_an_error_only_the_work_that_has_begun_is_finished() -> None:
    done = []

    async def work(number: int) -> None:
        if number == CONCURRENT_MAX:
            raise KeyError
        await asyncio.sleep(0)
        done.append(number)

    with pytest.raises(KeyError):
        await Job().for_each(range(100), "counting", work)
    assert done == [number for number in range(2 * CONCURRENT_MAX) if number != CONCURRENT_MAX]
