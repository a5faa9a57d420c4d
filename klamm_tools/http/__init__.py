"""The web console and HTTP APIs served by `klamm up --http` and `klamm console`.

    GET  /                 static: the page, which shows the cluster
    GET  /events           view: what the page shows, as Server-Sent Events
                           overview: the verdict and the nodes; group_lags: the groups
                           strips: the controllers' logs and events, and who hears whom
                           grid: partitions by brokers
                           history_feed: follows the history; timeline: lays it out
    …    /api/…            cluster_api: what the pytest fixture can do, for every language
                           consumer_api: rebalances, and killed applications
                           history_api: what has happened, and why
    …    /v3/clusters/…    rest: topics, configs, groups and records, as in Confluent's REST API
    GET  /docs/…           docs: the documentation, for links of the page
    GET  /openapi.json     describes /api and /v3

`access` decides who may send which requests, `paths` allows any id for a group, and `server`
puts the routes together. `listening` opens the port, and `thread` serves it from another thread.
"""
