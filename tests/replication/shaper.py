"""Forwards loopback connections to a node, with a delay and a bandwidth limit in each direction.

    shaper.py TARGET_FILE SHAPE_FILE      prints the address at which it listens

TARGET_FILE holds the node's HOST:PORT. SHAPE_FILE holds "ROUND_TRIP_MS BYTES_PER_SECOND", and may be replaced while the
shaper runs. The queues are unbounded, so a sender cannot infer the bandwidth from its socket.
"""
import asyncio
import sys
import time
from pathlib import Path

TARGET, SHAPE = map(Path, sys.argv[1:])


async def deliver(queue, writer):
    while True:
        due, data = await queue.get()
        await asyncio.sleep(due - time.monotonic())
        if not data or writer.is_closing():
            writer.close()
            return
        writer.write(data)


async def forward(reader, writer):
    queue, link_free, data = asyncio.Queue(), 0.0, True
    delivery = asyncio.create_task(deliver(queue, writer))
    while data:
        try:
            data = await reader.read(8192)
        except OSError:
            data = b""
        round_trip_ms, bytes_per_s = map(float, SHAPE.read_text().split())
        link_free = max(link_free, time.monotonic()) + len(data) / bytes_per_s
        queue.put_nowait((link_free + round_trip_ms / 2000, data))
    await delivery


async def serve(reader, writer):
    try:
        node_reader, node_writer = await asyncio.open_connection(*TARGET.read_text().strip().split(":"))
    except OSError:
        writer.close()
        return
    await asyncio.gather(forward(reader, node_writer), forward(node_reader, writer))


async def main():
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    print(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", flush=True)
    await server.serve_forever()


asyncio.run(main())
