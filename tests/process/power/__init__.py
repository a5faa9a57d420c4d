"""Real power cuts: the kernel shuts down the file systems that hold the nodes' data.

disks.py    such a file system, and the proof that a cut loses what was not synced
nodes.py    the processes of a cluster on these disks
trial.py    clients, the cuts, and what must hold afterwards
__main__.py the command, which tests/process/failures/test_power_cuts.py also runs

A drive's own cache is not lost, and sectors are not torn; the simulators do the latter.
"""
