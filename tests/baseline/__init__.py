"""The baseline: the oldest commit from which an upgrade is promised. See decision 28.

    tests/golden/baseline/
      commit                       names it
      protos.binpb                 its compiled protos, for `buf breaking` in `make lint`
      broker-1/, controller-1/     data directories that its nodes have written

With these files, `make lint` and `make test` need no git history. `make baseline` writes them.

    source         gets the baseline's source from git, and runs its nodes
    disks          writes the data directories, and starts a cluster on them
    shifted_clock  runs a node at another date
"""
