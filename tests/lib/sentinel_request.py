"""Sends one request to a sentinel without kvfs's client library, and prints the reply.

    sentinel_request.py HOST:PORT OPERATION [ARGUMENT [FIELD]]

With FIELD, prints that field of each row; otherwise prints the result as JSON. On an error reply, prints its code and
message and exits with status 1.
"""
import json
import socket
import sys

import msgpack


def main():
    host, _, port = sys.argv[1].rpartition(":")
    with socket.create_connection((host, int(port)), timeout=20) as sentinel:
        sentinel.sendall(msgpack.packb([0, 1, sys.argv[2], [word for word in sys.argv[3:4] if word]]))
        _, _, error, result = next(msgpack.Unpacker(sentinel.makefile("rb", buffering=0)))
    if error:
        sys.exit(f"{error[0]}: {error[1]}")
    if len(sys.argv) > 4:
        print("\n".join(str(row.get(sys.argv[4], "")) for row in result))
    else:
        print(json.dumps(result, default=bytes.hex))


main()
