"""A relay between two Unix sockets that alters the replies of a server, or runs a command at a chosen request."""
import argparse
import contextlib
import math
import os
import socket
import socketserver
import subprocess
import threading


def forward(source, target, limit_bytes):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            if options.run_before and os.fsencode(options.run_before[0]) in data:
                command, options.run_before = options.run_before[1], None
                subprocess.run(command, shell=True, check=True)
            for old, new in zip(options.replace[::2], options.replace[1::2]):
                data = data.replace(old, new)
            limit_bytes -= len(data)
            if limit_bytes >= 0:
                target.sendall(data)
            else:
                options.stall_after = math.inf
                print("stalled", flush=True)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        with socket.socket(socket.AF_UNIX) as server, contextlib.suppress(ConnectionRefusedError, FileNotFoundError):
            server.connect(options.server)
            threading.Thread(target=forward, args=(self.request, server, math.inf), daemon=True).start()
            forward(server, self.request, options.stall_after)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("listen")
parser.add_argument("server")
parser.add_argument("--replace", nargs="+", type=os.fsencode, default=[], metavar="OLD NEW")
parser.add_argument("--stall-after", type=int, default=math.inf, metavar="BYTES",
                    help="discard a connection's further replies; connections that are opened later are not limited")
parser.add_argument("--run-before", nargs=2, metavar=("TEXT", "COMMAND"),
                    help="run a shell command before forwarding the first data that contains the text")
options = parser.parse_args()
socketserver.ThreadingUnixStreamServer(options.listen, Handler).serve_forever()
