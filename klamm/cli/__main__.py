"""Makes `python -m klamm.cli` equivalent to the `klamm` command."""

from klamm.cli import main

main()
