"""The *host*, a helper process that runs clusters and their operations for a test process.

    the test's process                          the host
    Cluster ──▶ Remote ── function, arguments ──▶ Server ──▶ operation ──▶ Harness ──▶ nodes
                       ◀──── result or error ────

Tests may freeze the clock, patch `asyncio.sleep`, or install a different event loop. Running the
cluster in a separate process isolates it from all of that, and the test needs only a socket to call
it (decision 60).

    process         starts the host, once for each test process; `__main__` is its main function
    remote          the test's side of a call
    server          the host's side of a call
    messages        what the two sides send to each other
    error_messages  rewrites error messages for the author of a test
    blocks          operations that last for a `with` block
    clusters        opens the host's clusters, and closes any that remain when it exits
"""
