"""Checks what an eavesdropper would see on the network of tests/crash/hosts.bash.

tcpdump records the bridge, which carries all packets between hosts, and each host's loopback device. This process runs
on the host `clients`.
"""
import mmap
import os
import re
import socket
import struct
import subprocess

from harness import wait_until

END_MARKER = "the capture ends here"
FILE_HEADER_BYTES, RECORD = 24, struct.Struct("=8xII")  # pcap-savefile(5): captured and original length
ETHERNET_BYTES, IPV4, IPV6 = 14, b"\x08\x00", b"\x86\xdd"
IP = struct.Struct("!BxH5xB2x8s")  # version and header length, total length, protocol, both addresses
TCP = struct.Struct("!4sI4xBB")  # both ports, sequence number, header length, flags
SYN = 2
HANDSHAKE = re.compile(rb"\x16\x03...[\x01\x02]", re.DOTALL)  # a record with a ClientHello or a ServerHello (RFC 8446)


def segments(data):
    """Yields the endpoints, sequence number, flags and first payload bytes of each TCP segment."""
    end = FILE_HEADER_BYTES
    while end < len(data):
        kept, whole = RECORD.unpack_from(data, end)
        at, end = end + RECORD.size + ETHERNET_BYTES, end + RECORD.size + kept
        if kept != whole or (data[at - 2:at] == IPV6 and data[at + 6] == socket.IPPROTO_TCP):
            raise SystemExit("the capture has a packet that is cut short, or TCP over IPv6")
        if data[at - 2:at] == IPV4:
            first, length, protocol, addresses = IP.unpack_from(data, at)
            if protocol == socket.IPPROTO_TCP:
                tcp = at + (first & 15) * 4
                ports, number, header, flags = TCP.unpack_from(data, tcp)
                payload = tcp + (header >> 4) * 4
                yield addresses + ports, number, flags, data[payload:min(payload + 8, at + length if length else end)]


def name_of(ends):
    source, target, *ports = struct.unpack("!4s4sHH", ends)
    return f"{socket.inet_ntoa(source)}:{ports[0]} > {socket.inet_ntoa(target)}:{ports[1]}"


def streams(data):
    """Returns (endpoints, whether it starts with a TLS handshake) for each direction of a connection that carried data.
    Keep-alive probes repeat an old sequence number and have no payload."""
    starts, found = {}, {}
    for ends, number, flags, payload in segments(data):
        if flags & SYN:
            starts[ends] = (number + 1) % (1 << 32)
        elif payload and number == starts.get(ends):
            found[ends, number] = bool(HANDSHAKE.match(payload))
        elif payload:
            found.setdefault((ends, starts.get(ends)), False)
    return [(ends, is_tls) for (ends, _), is_tls in found.items()]


class Tap:
    """One tcpdump process. Packets sent with the command prefix `there` to the host `destination` pass through its
    device."""

    def __init__(self, path, there, device, destination):
        self.path, self.there, self.destination = path, there, destination
        with open(path, "wb") as file:
            self.process = subprocess.Popen(there + ["tcpdump", "-i", device, "-B", "32768", "-U", "-w", "-"],
                                            stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.PIPE, text=True)

    def await_start(self):
        if "listening on" not in (output := self.process.stderr.readline()):
            raise SystemExit(f"tcpdump does not start: {output}")

    def send_end_marker(self):
        """Sends a marker datagram. The kernel delivers packets in blocks, so the capture is complete once the marker is
        in it."""
        subprocess.run(self.there + ["bash", "-c", f"echo {END_MARKER} >/dev/udp/{self.destination}/9"], check=True)

    def has_end_marker(self):
        with open(self.path, "rb") as file:
            file.seek(max(0, os.path.getsize(self.path) - (1 << 20)))
            return END_MARKER.encode() in file.read()

    def end(self):
        """Stops tcpdump and returns the number of captured packets."""
        wait_until(self.has_end_marker, f"{self.path} lacks the last packet")
        self.process.terminate()
        output = self.process.communicate()[1]
        if "\n0 packets dropped by kernel" not in output or "dropped by interface" in output:
            raise SystemExit(f"{self.path} is not complete: {output}")
        return int(re.search(r"(\d+) packets? captured", output)[1])


class Capture:
    def __init__(self, workdir, hosts):
        self.taps = [Tap(f"{workdir}/bridge.pcap", [], "lan", hosts[0].name),
                     Tap(f"{workdir}/clients.pcap", [], "lo", "127.0.0.1")]
        self.taps += [Tap(f"{workdir}/{host.name}.pcap", host.there, "lo", "127.0.0.1") for host in hosts]
        for tap in self.taps:
            tap.await_start()

    def check(self, secrets):
        """Ends the capture and checks it. Secrets must be long enough not to occur in random bytes."""
        assert all(len(secret) >= 6 for secret in secrets)
        for tap in self.taps:
            tap.send_end_marker()
        packets, seen, shown = sum(tap.end() for tap in self.taps), [], set()
        for tap in self.taps:
            with open(tap.path, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
                seen += streams(data)
                shown |= {secret for secret in secrets if data.find(secret.encode()) >= 0}
        plain = [name_of(ends) for ends, is_tls in seen if not is_tls]
        if shown or plain or not seen:
            raise SystemExit(f"the capture shows {len(shown)} of {len(secrets)} secrets: {sorted(shown)}; {len(plain)} of "
                             f"{len(seen)} streams do not begin with a TLS handshake: {plain[:5]}")
        size = sum(os.path.getsize(tap.path) for tap in self.taps)
        print(f"{packets} packets of {size / 1e6:.0f} MB captured, none lost; all {len(seen)} streams begin with a TLS "
              f"handshake; none of {len(secrets)} keys, values, names and passwords shows")

    def close(self):
        for tap in self.taps:
            tap.process.kill()
            tap.process.wait()
