"""Runs a controller without early snapshots: `python whole_log.py SCRIPT ARGUMENTS`.

A trial compares the whole log of each controller with what clients saw. But a controller writes a
snapshot after some thousand records, whatever its configuration says, and deletes the log before
that snapshot when its disk is full. Snapshots that the configuration asks for are still written.
"""

import runpy
import sys

if __name__ == "__main__":
    sys.path[0] = ""  # Not this file's directory, as with -m.
    from controller.plan import retention

    retention.REPLAYED_BYTES_MIN = sys.maxsize
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
