"""Accepts Kafka connections, passes requests to handlers, and sends the responses in order.

    sockets ── listeners ── one Connection per client
                  │              │  bytes ─▶ frames ─▶ Dispatcher ─▶ handler (broker/api)
               limits,           │                          │ now, or later
               idle sweep        └◀── socket ◀── outbox ◀── FIFO of responses

    security          sets up a listener's TLS and SASL
    authentication    determines which user a client is
    dispatch          decodes a request, calls its handler, and encodes the response
    intake            decides which requests to handle next, and when to stop reading
    queued            shares memory fairly between connections
    throttle          delays clients that exceed their quotas
    pieces            splits up requests that have many elements

Client input is untrusted. If a frame is not a request for a supported API and version, the broker
logs one line and closes the connection.

The listeners limit the frame size, the number of connections (in total and per address), the
in-flight requests per connection, the requests handled per event loop iteration, the unsent bytes,
and the idle time. When a connection has too much outstanding work or exceeds a quota (`throttle`),
the broker stops reading from it, so that TCP flow control slows the client down.
"""
