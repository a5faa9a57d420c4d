"""Runs real controllers in network namespaces, under faults, and checks what clients saw.

network      a namespace for each controller, and a bridge; links can be cut, slow or lossy
delay        delays the packets of a slow link
controllers  the processes, which can be started, paused and killed
clients      write and read over gRPC, and record each call in a history
callers      the same through `klamm.client`, with values that repeat; and a watcher
nemesis      causes one fault after the other, from a seed
history      checks the history against the controllers' log
trial        one run of all this
planted      bugs that a trial must find
whole_log    starts controllers so that they keep the log from its beginning

The clients run in the root namespace, which has an address on the bridge.
"""
