"""An exhaustive search of short histories of one partition, against `tests.sim.promise`.

    search ──▶ histories (events, prepared states) ──▶ world ──▶ broker ──▶ the real rules
       └─────▶ fingerprint (which states are equal)      ├─────▶ the real controller.plan
                                                         └─────▶ advice (is the reason true?)

The decisions are the real ones: `controller.plan`, `leader`, `follower` and `loss_verdict`. Disks,
logs and the delivery of messages are modelled. docs/development/testing.md says what is left out.
`tests/sim/test_replication_model.py` compares this model with real brokers.
"""
