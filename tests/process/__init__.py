"""Tests with real node processes, real clients and signals.

running.py     starts a cluster, and kills, stops and pauses its nodes
workload.py    producers with unique values, and the check of what is read back
namespaces     controllers with a network namespace each, under faults
soak.py        the command that runs these faults for longer
power          real power cuts, and the command that repeats them
"""
