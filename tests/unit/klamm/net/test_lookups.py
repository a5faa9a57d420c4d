"""A name server that does not respond does not delay the end of a command."""

import subprocess
import sys

import pytest

from tests.deadline import PROCESSES_S

COMMAND = """\
import socket, threading
from klamm_tools.cli import main

socket.getaddrinfo = lambda *_, **__: threading.Event().wait()
main()
"""


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--controller", "--bootstrap-server"])
def test_a_command_ends_although_its_lookups_never_do(option: str) -> None:
    words = ("topics", "list", option, "silent.invalid:9093", "--timeout", "0.2")
    done = subprocess.run(
        [sys.executable, "-c", COMMAND, *words],
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )
    assert done.returncode == 3, done.stderr
