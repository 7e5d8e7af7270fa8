"""The SDK's gRPC client, built on the h2 library.

`core` decides everything about one connection, without I/O: it puts `calls` on a `pipeline` or on streams of their own
(`http2`). `dial` opens a socket, and `wire` moves bytes between it and the core. Waiting is in
`flotta._async.connection` and `flotta._sync.connection`.
"""
