"""What Klamm offers to the tests of other projects: the fixture, its faults, and the sweep.

test_testing.py          `klamm_tools.testing` and its pytest plugin
test_surroundings.py     the same beside freezegun, gevent, unusual variables, …
test_lifetimes.py        how long faults and clusters last
test_fsync.py            which clusters skip fsync
fsync_spy                records the fsyncs of Python processes
test_application.py      the code under test as a process
test_advance.py          `kafka.advance`
test_reset.py            `Cluster.reset`
test_records.py          `kafka.records` with too few replicas
test_request_faults.py   faults of requests
test_consumer_faults.py  faults for consumers
test_delivery.py         what a killed application processes again
test_verdict.py          what is said about the data after a test
test_sweep.py            `pytest --klamm-sweep`
test_sweep_command.py    `klamm sweep`
test_http_api.py         the fixture's operations over HTTP
test_any_language.py     the examples in Java, Go and JavaScript
"""
