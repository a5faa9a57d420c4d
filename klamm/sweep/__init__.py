"""Finds the request whose failure breaks a test. No node imports this.

    run without faults, twice ─▶ requests ─▶ trials ─▶ run with one fault each ─▶ report
                                                        on failure: repeat, then run without it

trials   which faults to try, in which order
search   runs the test once for each fault, within a time limit
report   what was found, as text
verdict  what went wrong with the data of a failed test, in words
evidence reads a cluster's logs for the verdict
cluster  records a cluster's requests, injects the faults, and examines the data
item     runs a test of pytest with a fault
plugin   options and hooks of pytest
command  runs a command with a fault: `klamm sweep`
"""
