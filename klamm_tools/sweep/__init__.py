"""The sweep, which reruns a test with different faults to find one that breaks it.

run without faults, twice ─▶ requests ─▶ trials ─▶ runs with one fault ─▶ judgement ─▶ report

trials         chooses which faults to try, and in what order
search         runs the test once per fault, and again to confirm a finding
runs           the results of one run, and how they differ from a fault-free run
errors         extracts a failed run's error, and checks whether it was the injected error
judgement      decides whether a run reveals a bug
accepted       reads the file of accepted findings
report         formats the findings
verdict        explains what went wrong with a failed test's data
evidence       reads the cluster's logs for the verdict
watch          records requests, injects the fault, and examines the data
item           runs a pytest test with a fault
plugin         the pytest options and hooks
fixture_names  lets the plugin find a test's cluster
command        runs a command with a fault, for `klamm sweep`
"""
