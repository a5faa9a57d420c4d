"""Fuzzers for all code that reads bytes from peers or disks. The unit tests run each for a moment.

    python -m tests.fuzz --target all --inputs 1000000 --seed 7
    python -m tests.fuzz --target log_files --engine coverage --inputs 1000000

target.py     the interface of a target   growth.py     random valid inputs
mutation.py   changes of valid inputs     corpus/       inputs that have failed before
targets.py    all targets, by name        engine.py     the default engine, and limits for inputs
coverage.py   the engine that is guided by coverage

whole_controller.py   a controller with simulated time, disk and sockets, for controller_requests.py
largest_calls.py      the most expensive gRPC calls, and the stored states that make them so
longest_step.py       measures how long those calls hold a controller's event loop
odd_values.py         boundary values and odd spellings for config keys, strings and quotas
stored_values.py      requests that put those values in every field, and a controller that uses them

The targets are in controller_requests.py, kafka_codec.py, log_files.py, metadata_records.py,
quorum_messages.py, record_batches.py, record_scans.py, sasl_messages.py, small_files.py and
snapshots.py.
"""
