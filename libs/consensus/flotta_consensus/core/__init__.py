"""The logic of replicated groups, without clocks, sockets, disks, asyncio or gRPC."""
