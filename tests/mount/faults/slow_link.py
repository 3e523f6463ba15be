"""A TCP proxy for a server on this host, which delays the data sent to the server.

    slow_link.py PORT SECONDS      prints the port on which it listens
"""
import asyncio
import sys

PORT, SECONDS = int(sys.argv[1]), float(sys.argv[2])


async def forward(reader, writer, delay):
    """Forwards each chunk after the delay. Delays do not accumulate."""
    loop = asyncio.get_running_loop()
    while data := await reader.read(1 << 16):
        loop.call_later(delay, writer.write, data)
    loop.call_later(delay, writer.close)


async def serve(reader, writer):
    server_reader, server_writer = await asyncio.open_connection("127.0.0.1", PORT)
    await asyncio.gather(forward(reader, server_writer, SECONDS), forward(server_reader, writer, 0))


async def main():
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


asyncio.run(main())
