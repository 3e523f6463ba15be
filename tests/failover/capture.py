"""What somebody sees who listens to the network of tests/crash/hosts.bash: tcpdump at the bridge, which all packets between
hosts pass, and at the loopback of each host. This process runs on `clients`."""
import mmap
import os
import re
import socket
import struct
import subprocess

from rig import await_for

LAST_WORDS = "the capture ends here"
FILE_HEADER_BYTES, RECORD = 24, struct.Struct("=8xII")  # pcap-savefile(5): the lengths of a packet as kept, and as it was
ETHERNET_BYTES, IPV4, IPV6 = 14, b"\x08\x00", b"\x86\xdd"
IP = struct.Struct("!BxH5xB2x8s")  # version and header length, total length, protocol, both addresses
TCP = struct.Struct("!4sI4xBB")  # both ports, sequence number, header length, flags
SYN = 2
HANDSHAKE = re.compile(rb"\x16\x03...[\x01\x02]", re.DOTALL)  # a record with a ClientHello or a ServerHello (RFC 8446)


def segments(data):
    """Of each TCP packet: addresses and ports, sequence number, flags, and the first bytes of what it carries."""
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
    """Each direction of a connection that has carried something: (addresses and ports, whether it began with a handshake).
    Keep-alive probes repeat an old sequence number, and carry nothing."""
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
    """One tcpdump. What `there` sends to the host `behind` passes its device."""

    def __init__(self, path, there, device, behind):
        self.path, self.there, self.behind = path, there, behind
        with open(path, "wb") as file:
            self.process = subprocess.Popen(there + ["tcpdump", "-i", device, "-B", "32768", "-U", "-w", "-"],
                                            stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.PIPE, text=True)

    def await_start(self):
        if "listening on" not in (said := self.process.stderr.readline()):
            raise SystemExit(f"tcpdump does not start: {said}")

    def send_last_words(self):
        """The kernel hands packets over in blocks. When this datagram is in the file, all before it are."""
        subprocess.run(self.there + ["bash", "-c", f"echo {LAST_WORDS} >/dev/udp/{self.behind}/9"], check=True)

    def has_last_words(self):
        with open(self.path, "rb") as file:
            file.seek(max(0, os.path.getsize(self.path) - (1 << 20)))
            return LAST_WORDS.encode() in file.read()

    def end(self):
        """Returns the number of packets."""
        await_for(self.has_last_words, f"{self.path} lacks the last packet")
        self.process.terminate()
        said = self.process.communicate()[1]
        if "\n0 packets dropped by kernel" not in said or "dropped by interface" in said:
            raise SystemExit(f"{self.path} is not complete: {said}")
        return int(re.search(r"(\d+) packets? captured", said)[1])


class Capture:
    def __init__(self, folder, hosts):
        self.taps = [Tap(f"{folder}/bridge.pcap", [], "lan", hosts[0].name), Tap(f"{folder}/clients.pcap", [], "lo", "127.0.0.1")]
        self.taps += [Tap(f"{folder}/{host.name}.pcap", host.there, "lo", "127.0.0.1") for host in hosts]
        for tap in self.taps:
            tap.await_start()

    def check(self, secrets):
        """Ends the capture. Random bytes would contain a short secret by chance."""
        assert all(len(secret) >= 6 for secret in secrets)
        for tap in self.taps:
            tap.send_last_words()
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
