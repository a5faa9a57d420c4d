"""Recovers a quorum after a majority of its voters was lost permanently, and restores backups.

    inspection  reads the data directories of the surviving controllers
    compare     chooses the best log, and finds where the others diverge from it
    new_quorum  makes the chosen controller the only voter of a new quorum
    restore     creates a new data directory from a backup or a snapshot
    epoch_bump  raises epochs and ids, so that none is used a second time
    distrust    keeps brokers from destroying records by outdated configs and leaders

The controllers must be stopped, because these tools lock their data directories.
"""
