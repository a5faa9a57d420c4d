"""Injects faults into the requests of clients, for tests.

    FaultService ◀── link ──▶ injector ──▶ the handlers of broker/api

    injector    wraps each handler, and makes matching requests fail, wait or get lost
    link        the connection to the process that started the broker, which counts the faults
    responses   merges a fault's errors with the results of the rest of a request
    affected    finds the records and offsets that an affected request would write
    reads       reports where clients begin to read
    sessions    rebalances groups, and ends the sessions of an application that has ended
    logs        large offsets, gaps, markers and odd records

The definition of a fault, and which requests match it, are in `klamm/common/faults`.
`broker/api/under_way.py` refuses the batches that are under way after an injected error.
"""
