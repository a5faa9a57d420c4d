"""The host: the process that runs the clusters of a test process, and their operations.

    the test's process                          the host
    Cluster ──▶ Remote ── function, arguments ──▶ Server ──▶ operation ──▶ Harness ──▶ nodes
                       ◀──── result or error ────

Tests freeze clocks, replace `asyncio.sleep`, and install other event loops. None of that reaches
another process, and the test's side of a call needs only a socket (decision 60).

    process   starts the host, once for each test process; `__main__` is the host's main function
    remote    the test's side of a call
    server    the host's side of a call
    messages  what the two sides send to each other
    advice    rewrites error messages for the author of a test
    blocks    operations that last for a `with` block
    clusters  opens the host's clusters, and closes those that are left at its end
"""
