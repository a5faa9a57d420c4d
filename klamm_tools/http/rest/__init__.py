"""A REST API for topics, configs, groups and records, modelled on Confluent's REST API v3.

    curl localhost:9099/v3/clusters/-/topics
    curl 'localhost:9099/v3/clusters/-/topics/orders/records?from=-10'

    cluster        resolves a request's cluster, and formats responses and errors
    topics         topics and partitions             ╮
    configs        configs of topics and brokers     │
    groups         consumer groups                   ├─▶ klamm_tools.admin_client
    share_groups   share groups                      │
    records        reads and produces records        │
    version_2      the v2 API for producing records  ╯
    exact_json     JSON whose numbers are not rounded

Klamm adds its own routes to read records, delete consumer groups, change their offsets, and report
share group lag. It also accepts `-` in place of the cluster id. Schemas and ACLs are not supported.

Source: https://docs.confluent.io/platform/current/kafka-rest/api.html
"""

from fastapi import APIRouter

from klamm_tools.http.rest import cluster, configs, groups, records, share_groups, topics, version_2

routes = APIRouter(tags=["REST"])
for part in (cluster, configs, groups, share_groups, records, topics, version_2):
    routes.include_router(part.routes)
