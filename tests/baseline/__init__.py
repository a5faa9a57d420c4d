"""The older commits that upgrades are tested against. See decision 28.

    tests/golden/
      baseline/protos.binpb   the baseline's compiled protos, for `buf breaking` in `make lint`
      data/COMMIT/            data directories that this commit's nodes wrote

With these files, `make lint` and `make test` need no git history.

    source         names the baseline, gets a commit's source from git, and runs its nodes
    disks          writes a sample of data directories, and starts a cluster on one
    shifted_clock  runs a node at another date
"""
