"""The equivalent of followload.c for Redis with sentinels: same rate, signal and output.

    redisload.py HOST:PORT,HOST:PORT,... NAME RATE SECONDS

After an error, or SILENT_S without a reply, the client queries all sentinels in parallel every QUERY_S. It switches to
a new primary as soon as one sentinel reports it, and resends all unacknowledged writes. Write N sets bit N of a single
key, so resending is harmless, and the bits missing at the end are the acknowledged writes that were lost.
"""
import contextlib
import select
import signal
import socket
import sys
import time
from typing import Optional

Address = tuple[str, int]
SILENT_S, QUERY_S, TICK_S, CONNECT_S = 0.05, 0.005, 0.001, 0.1
TIMEOUT_S = 60
WINDOW = 2000  # maximum number of writes in flight
READ_BYTES = 1 << 16


def connect(address: Address) -> socket.socket:
    link = socket.create_connection(address, CONNECT_S)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    link.settimeout(TIMEOUT_S)
    return link


class Lines:
    """A connection whose replies are read line by line."""

    def __init__(self, address: Address) -> None:
        self.socket, self.rest, self.unsent = connect(address), b"", b""
        self.socket.setblocking(False)

    def fileno(self) -> int:
        return self.socket.fileno()

    def send(self, data: bytes) -> None:
        """Never blocks, since the peer may be unreachable. Unsent data is sent by the next call."""
        self.unsent += data
        if self.unsent:
            with contextlib.suppress(BlockingIOError):
                self.unsent = self.unsent[self.socket.send(self.unsent):]

    def receive(self) -> list[bytes]:
        data = self.socket.recv(READ_BYTES)
        if not data:
            raise ConnectionError("closed")
        *lines, self.rest = (self.rest + data).split(b"\r\n")
        return lines


class Sentinel(Lines):
    REPLY_LINES = 5  # an array's length, and the length and text of host and port

    def __init__(self, address: Address, name: str) -> None:
        super().__init__(address)
        self.request = f"SENTINEL get-master-addr-by-name {name}\r\n".encode()
        self.reply: Optional[list[bytes]] = None  # the reply so far; None if no query is pending

    def query(self) -> None:
        if self.reply is None:
            self.send(self.request)
            self.reply = []

    def primary(self) -> Optional[Address]:
        self.reply = (self.reply or []) + self.receive()
        if len(self.reply) < self.REPLY_LINES:
            return None
        lines, self.reply = self.reply, None
        return lines[2].decode(), int(lines[4])


class Load:
    def __init__(self, sentinels: list[Sentinel], rate: int, seconds: int) -> None:
        self.sentinels, self.rate, self.total = sentinels, rate, rate * seconds
        self.link: Optional[Lines] = None
        self.primary: Optional[Address] = None
        self.former: set[Optional[Address]] = set()  # a lagging sentinel may still report one of these
        self.sent = self.replied = 0
        self.first_new: Optional[int] = None
        self.longest_s = self.resumed_s = self.queried_s = 0.0
        self.start_s = self.last_reply_s = time.monotonic()

    def due(self) -> int:
        return min(self.total, (int((time.monotonic() - self.start_s) * 1000) + 1) * self.rate // 1000)

    def on_fault(self, *_: object) -> None:
        self.first_new = self.sent

    def step(self) -> None:
        now_s = time.monotonic()
        if now_s - self.last_reply_s > TIMEOUT_S:
            sys.exit(f"redisload: no write was acknowledged for {TIMEOUT_S} s; the last primary was {self.primary}")
        if (not self.link or now_s - self.last_reply_s > SILENT_S) and now_s - self.queried_s >= QUERY_S:
            self.queried_s = now_s
            for sentinel in self.sentinels:
                sentinel.query()
        ready = select.select([*self.sentinels, *([self.link] if self.link else [])], [], [], TICK_S)[0]
        try:
            if self.link and self.link in ready:
                self.on_replies(self.link.receive())
            for sentinel in self.sentinels:
                if sentinel in ready:
                    self.follow(sentinel.primary())
            self.send()
        except OSError:
            self.link = None

    def follow(self, named: Optional[Address]) -> None:
        if not named or named in self.former or (self.link and named == self.primary):
            return
        if named != self.primary:
            self.former.add(self.primary)
        self.primary, self.sent = named, self.replied
        self.link = Lines(named)

    def send(self) -> None:
        numbers = range(self.sent, min(self.due(), self.replied + WINDOW))
        if self.link:
            self.sent += len(numbers)
            self.link.send(b"".join(b"SETBIT bits %d 1\r\n" % number for number in numbers))

    def on_replies(self, replies: list[bytes]) -> None:
        now_s = time.monotonic()
        for reply in replies:
            if not reply.startswith(b":"):
                raise ConnectionError(reply)
            if self.replied == self.rate:
                print("running", flush=True)
            if self.replied >= self.rate:
                self.longest_s = max(self.longest_s, now_s - self.start_s - self.replied / self.rate)
            if self.first_new is not None and self.replied >= self.first_new and not self.resumed_s:
                self.resumed_s, self.total = now_s, self.due()
            self.replied += 1
            self.last_reply_s = now_s

    def lost(self) -> int:
        assert self.primary
        with connect(self.primary) as link:
            link.sendall(b"BITCOUNT bits 0 %d BIT\r\n" % (self.replied - 1))
            return self.replied - int(link.makefile("rb").readline()[1:])


def main() -> None:
    addresses, name, rate, seconds = sys.argv[1:]
    sentinels = [Sentinel((host, int(port)), name) for host, port in (each.split(":") for each in addresses.split(","))]
    load = Load(sentinels, int(rate), int(seconds))
    signal.signal(signal.SIGUSR1, load.on_fault)
    while load.replied < load.total:
        load.step()
    print(f"{load.longest_s * 1000:.3f} 0 {load.lost()} {load.resumed_s:.6f}")


if __name__ == "__main__":
    main()
