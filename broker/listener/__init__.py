"""The Kafka listeners: TCP connections in, frames to handlers, responses out in request order.

    sockets ── listeners ── one Connection per client
                  │              │  bytes ─▶ frames ─▶ Dispatcher ─▶ handler (broker/api)
               limits,           │                          │ now, or later
               idle sweep        └◀── socket ◀── outbox ◀── FIFO of responses

    protection        the TLS and SASL settings of a listener
    authentication    finds out which user a client is
    dispatch          decodes a request, calls its handler, and encodes the response
    intake            which requests are handled next, and why a connection is not read from. Pure
    turns, queued     share the event loop and memory between connections; throttle: quotas
    pieces            divides requests with many elements

Clients may send any bytes. If a frame is not a request of an API and version that is served here,
its connection is closed, and one line is logged.

There are limits for the size of a frame, for connections (in all, and from one address), for
requests in flight on a connection, for requests handled in one iteration of the event loop, for
unsent bytes, and for the time without a complete request. A connection that reaches a limit is not
read from, so that TCP flow control makes the client wait. The same happens to clients over a quota
(`throttle`).
"""
