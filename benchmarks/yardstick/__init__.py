"""The yardstick of the sweep: which bugs of public projects does it find?

    README.md    the results, and those on other applications
    bugs.toml    the bugs, each with the last release that has it and the first that does not
    bugs.py      reads that table, and installs the releases
    __main__.py  sweeps both releases of each bug, or runs the proofs, and prints a table
    cases/       a folder for each bug:
        app.py or app.js  an application, as a user of that project would write it
        test_app.py       its test, which knows nothing of the bug and passes with both releases
        proof.py          provokes the bug: fails with the old release, passes with the fixed one

The tests run in Klamm's environment, and the applications in that of the release. Cases repeat each
other on purpose: each stands alone, so that a change for one bug cannot alter the test of another.
"""
