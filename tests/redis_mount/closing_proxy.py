"""Imitates a proxy that replies to PING and rejects other commands. Prints its address. argv[1] is the mode:

    closes-at-once    like a port forwarder whose server is down
    closes-at-scan    closes the connection at SCAN
    rejects-scan      replies to SCAN with an error too
"""
import socketserver
import sys


class Handler(socketserver.StreamRequestHandler):
    def read_argument(self):
        return self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2]

    def handle(self):
        try:
            while sys.argv[1] != "closes-at-once" and (header := self.rfile.readline()):
                name, *_ = [self.read_argument() for _ in range(int(header[1:]))]
                if name == b"SCAN" and sys.argv[1] == "closes-at-scan":
                    return
                self.wfile.write(b"+PONG\r\n" if name == b"PING" else b"-ERR unsupported command\r\n")
        except ConnectionError:
            pass


server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
print("%s:%d" % server.server_address, flush=True)
server.serve_forever()
