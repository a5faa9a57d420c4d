"""`python -m klamm.run_node MODULE ARGUMENTS`: runs Klamm's package `broker` or `controller`.

A project that uses Klamm may have packages with these names. An installed Klamm therefore has its
own in a directory beside this file, which is not on the import path. In a clone they are at the
top.
"""

import gc
import os
import runpy
import sys
from collections.abc import Sequence
from pathlib import Path

INSTALLED = Path(__file__).parent / "_nodes"
"""The directory of these packages in the wheel; see pyproject.toml."""


PYTHON = (sys.executable, "-P", "-m", "klamm.run_node")
"""`-P` keeps the working directory, which may be the user's project, off the import path."""


def command(module: str, *arguments: str) -> tuple[str, ...]:
    """The command that starts such a module as a process, with this interpreter."""
    return (*PYTHON, module, *arguments)


def find_packages() -> None:
    """Put the directory of these packages at the beginning of the import path."""
    own = INSTALLED if INSTALLED.exists() else Path(__file__).parents[1]
    sys.path.insert(0, str(own))


def main(argv: Sequence[str]) -> None:
    """Run the module in this process."""
    gc.disable()  # Until `node.on_started`: there is little garbage at the start.
    for name in ("PROMETHEUS_MULTIPROC_DIR", "prometheus_multiproc_dir"):
        os.environ.pop(name, None)  # A node would write its metrics to another program's files.
    module, *arguments = argv
    find_packages()
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(sys.argv[1:])
