"""`klamm quorum …`, and the commands that back up and restore its metadata.

`group` has the commands of `klamm quorum`, from `describe`, `voters` and `recover`.
`local_controllers` adds and removes controllers of a local cluster. `backup` has `klamm metadata
backup`, and `new_controller` creates the directory for `klamm metadata restore`.
"""
