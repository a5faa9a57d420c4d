"""`python -m klamm.run_node MODULE ARGUMENTS`: runs Klamm's package `broker` or `controller`.

A project that uses Klamm may have its own packages with these names. An installed Klamm therefore
keeps them in a private directory that is not normally on the import path. In a source checkout,
they are top-level packages.
"""

import gc
import os
import runpy
import sys
from collections.abc import Sequence
from pathlib import Path

INSTALLED = Path(__file__).parent / "_nodes"
"""Where the wheel installs the `broker` and `controller` packages (see pyproject.toml)."""


PYTHON = (sys.executable, "-P", "-m", "klamm.run_node")
"""`-P` keeps the working directory, which may be the user's project, off the import path."""


def command(module: str, *arguments: str) -> tuple[str, ...]:
    """Return the command line that runs `module` with the current Python interpreter."""
    return (*PYTHON, module, *arguments)


def find_packages() -> None:
    """Put Klamm's `broker` and `controller` packages first on the import path."""
    own = INSTALLED if INSTALLED.exists() else Path(__file__).parents[1]
    sys.path.insert(0, str(own))


def main(argv: Sequence[str]) -> None:
    """Run the module in this process."""
    gc.disable()  # Startup creates little garbage. `node.on_started` re-enables collection.
    for name in ("PROMETHEUS_MULTIPROC_DIR", "prometheus_multiproc_dir"):
        # If these were inherited, the node would write its metrics to another program's files.
        os.environ.pop(name, None)
    module, *arguments = argv
    find_packages()
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(sys.argv[1:])
