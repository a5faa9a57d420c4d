"""Runs a node at another date: `python -P shifted_clock.py SHIFT_MS broker FILE`.

Stored records, offsets, producers and transactions expire. With this script, a test finds them at
the same age on whichever day it runs.
"""

import sys
import time
from unittest import mock

from klamm import run_node


def main() -> None:
    shift_ns = int(sys.argv[1]) * 1_000_000
    real_time_ns = time.time_ns

    def shifted_time_ns() -> int:
        return real_time_ns() + shift_ns

    # `SystemClock` calls this function. `time.time` has to stay: gRPC computes deadlines with it.
    with mock.patch("time.time_ns", shifted_time_ns):
        run_node.main(sys.argv[2:])


if __name__ == "__main__":
    main()
