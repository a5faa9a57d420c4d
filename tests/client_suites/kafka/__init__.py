"""Apache Kafka's own integration tests, with Klamm's processes in place of Kafka's servers.

    suite.py ──▶ JVMs (Runner.java) ──▶ Kafka's tests ──▶ BrokerServer, ControllerServer
                                                             │ rewritten by Rewriter.java
    nodes.py ◀── start, stop ────────────── Servers.java ◀───┤
       ▼                                                     │
    Klamm's nodes ◀── Kafka's protocol ── Internals.java ◀───┘ what tests read from a server

`classes.txt` lists the test classes. `expected_failures.toml` has each test that fails, and why.
`verdict.py` compares the results with that list.
"""
