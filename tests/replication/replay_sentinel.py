"""A mock sentinel that records a real sentinel's redirects for a shard, and keeps replaying them when stale.

    replay_sentinel.py HOST:PORT NAME      prints the address at which it listens
"""
import socketserver
import sys

import msgpack

sys.dont_write_bytecode = True
from raw_client import RESPONSE, RawClient

REPLIES = {with_ids: RawClient(f"kv://{sys.argv[1]}").try_call("hello", {"monitor": sys.argv[2], "replica": with_ids})
           for with_ids in (False, True)}


class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        unpacker = msgpack.Unpacker()
        while data := self.request.recv(4096):
            unpacker.feed(data)
            for _, msgid, _, params in unpacker:
                self.request.sendall(msgpack.packb([RESPONSE, msgid, *REPLIES[params[0].get("replica", False)]]))


server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
print("%s:%d" % server.server_address, flush=True)
server.serve_forever()
