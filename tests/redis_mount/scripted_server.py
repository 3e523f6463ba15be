"""A Redis server from before HELLO and ACLs, whose replies can be wrong on purpose. Listens on the Unix socket argv[1].

    RAW HEX     replies with these bytes, one at a time
    DROP        closes the connection
    SLOW N      replies with -LOADING N times, and then with +OK
"""
import socketserver
import sys

counts = {}


def reply_to(name, arguments):
    counts[name] = counts.get(name, 0) + 1
    if name == b"RAW":
        return bytes.fromhex(arguments[0].decode())
    if name == b"SLOW":
        return b"-LOADING Redis is loading the dataset in memory\r\n" if counts[name] <= int(arguments[0]) else b"+OK\r\n"
    if name == b"SCAN":
        return b"*2\r\n$1\r\n0\r\n*0\r\n"
    if name == b"PING":
        return b"+PONG\r\n"
    return b"-ERR unknown command `%s`, with args beginning with: %s\r\n" % (name, b" ".join(arguments))


class Handler(socketserver.StreamRequestHandler):
    def read_argument(self):
        return self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2]

    def handle(self):
        try:
            while header := self.rfile.readline():
                name, *arguments = [self.read_argument() for _ in range(int(header[1:]))]
                if name == b"DROP":
                    return
                for byte in reply_to(name, arguments):
                    self.wfile.write(bytes([byte]))
        except ConnectionError:
            pass


server = socketserver.ThreadingUnixStreamServer(sys.argv[1], Handler)
print("ready", flush=True)
server.serve_forever()
