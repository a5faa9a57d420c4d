"""Makes `python -m klamm_tools.cli` equivalent to the `klamm` command."""

from klamm_tools.cli import main

main()
