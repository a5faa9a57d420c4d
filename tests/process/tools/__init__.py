"""The `klamm` command and its local clusters, the console, the documentation and benchmarks.

test_command_line.py           `klamm up` and all other commands
test_producers.py              Klamm's own producers
test_verify.py                 the verdicts of `klamm verify`
test_verify_metadata.py        its checks of the quorum
test_verify_replicas.py        its checks of each replica
test_rest.py                   the REST API
test_silent_brokers.py         commands and APIs when a broker does not respond
test_console.py                the web console, in a browser
test_console_scrolling.py      its lists follow new rows until the user scrolls away
test_console_without_token.py  a console that cannot change the cluster
test_fork_server.py            the process that forks the nodes of local clusters
test_left_behind.py            no process outlives its cluster
test_like_macos.py             a cluster without what only Linux has
test_doc_pages.py              everything that the documentation shows
test_benchmarks.py             the benchmarks run
like_macos                     makes Python on Linux lack what it lacks on macOS
"""
