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

SKIP_FSYNC = "--skip-fsync"
"""Makes the node skip fsync. It is only for a `klamm_tools.testing.Cluster` without `directory`,
whose data is never opened after a power failure.

It counts only before MODULE. Users' arguments always come after MODULE, and unlike a variable or a
configuration key, an argument is neither inherited nor stored. So no other node can get it."""


def command(module: str, *arguments: str, skip_fsync: bool = False) -> tuple[str, ...]:
    """Return the command line that runs `module` with the current Python interpreter."""
    options = (SKIP_FSYNC,) if skip_fsync else ()
    return (*PYTHON, *options, module, *arguments)


def without_options(argv: Sequence[str]) -> Sequence[str]:
    """Return the module and its arguments, from the arguments of `main`."""
    return argv[1:] if argv[0] == SKIP_FSYNC else argv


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
    if argv[0] == SKIP_FSYNC:
        from klamm.storage import files  # The commands that import this module must start quickly.

        files.skip_fsync()
    module, *arguments = without_options(argv)
    find_packages()
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(sys.argv[1:])
