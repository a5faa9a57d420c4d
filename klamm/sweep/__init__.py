"""Finds the fault that breaks a test. No node imports this.

    run without faults, twice ─▶ requests ─▶ trials ─▶ runs with one fault ─▶ judgement ─▶ report

trials     which faults to try, in which order
search     runs the test once for each fault, and again to confirm a finding
runs       what is known about one run, and how its output differs from that without faults
errors     the error of a failed run, and whether it is the injected one
judgement  what a fault has done to records and processes: a finding or a note
accepted   the file of accepted findings
report     what was found, as text
verdict    what went wrong with the data of a failed test, in words
evidence   reads a cluster's logs for the verdict
watch      records a cluster's requests, injects the fault, and examines the data
item       runs a test of pytest with a fault
plugin     options and hooks of pytest; fixture_names: how they find a test's cluster
command    runs a command with a fault: `klamm sweep`
"""
