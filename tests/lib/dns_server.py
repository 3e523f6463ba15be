"""A DNS server for tests/lib/network.bash: dns_server.py ZONE_DIRECTORY

The file ZONE_DIRECTORY/NAME holds the name's IPv4 address and the delay of the reply in seconds. A query for any
other name gets no reply. Prints the name of each query for an IPv4 address.
"""
import pathlib
import socket
import struct
import sys
import threading

HEADER_BYTES, TYPE_A = 12, 1


def parse_question(query):
    """Returns the name, the type, and the offset after the question (RFC 1035, 4.1.2)."""
    labels, offset = [], HEADER_BYTES
    while query[offset]:
        labels.append(query[offset + 1:offset + 1 + query[offset]].decode())
        offset += 1 + query[offset]
    return ".".join(labels), struct.unpack_from("!H", query, offset + 1)[0], offset + 5


def main():
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("127.0.0.53", 53))
    print("ready", flush=True)
    while True:
        query, client = server.recvfrom(512)
        name, kind, end = parse_question(query)
        if kind == TYPE_A:
            print(name, flush=True)
        try:
            address, delay_s = pathlib.Path(sys.argv[1], name).read_text().split()
        except FileNotFoundError:
            continue
        reply = query[:2] + struct.pack("!5H", 0x8180, 1, kind == TYPE_A, 0, 0) + query[HEADER_BYTES:end]
        if kind == TYPE_A:
            reply += struct.pack("!3HIH", 0xC000 | HEADER_BYTES, TYPE_A, 1, 0, 4) + socket.inet_aton(address)
        threading.Timer(float(delay_s), server.sendto, (reply, client)).start()


main()
