"""Injects faults into client requests, for tests.

    FaultService ◀── link ──▶ injector ──▶ the handlers in broker/api

    injector    wraps each handler, and fails, delays or drops matching requests
    link        connects to the process that started the broker, which counts the faults
    responses   merges a fault's errors with the results for the rest of a request
    affected    finds the records and offsets that an affected request would write
    reads       reports the offsets at which clients start reading
    sessions    rebalances groups, and expires the sessions of an application that has exited
    logs        adds large offsets, gaps, markers and unusual records to a log

`klamm/faults` defines faults and the requests that they match. `broker/api/in_flight.py`
rejects the batches that were already in flight when an error was injected.
"""
