"""Finds the request whose failure breaks a test. No node imports this.

    run without faults, twice ─▶ requests ─▶ trials ─▶ run with one fault each ─▶ report
                                                        fails? once more, then without

trials   which faults to try, in which order
search   runs the test again and again, within a budget
report   what was found, as text
verdict  what went wrong with the data of a failed test, in words
evidence reads the logs of a cluster for that
cluster  records a cluster's requests, injects the faults, and examines the data
item     runs a test of pytest with a fault
plugin   options and hooks of pytest
command  runs a command with a fault: `klamm sweep`
"""
