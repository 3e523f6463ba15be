"""Checks of a Redis connection that need control over its bytes.

    connection.py CHECK HOST:PORT [ARGUMENT...]

Each function check_NAME is one check. The program exits with status 0, or with the failed assertion.
"""
import contextlib
import os
import select
import signal
import socket
import ssl
import subprocess
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(__file__), "..", "lib"))
from raw_client import RawClient  # noqa: E402

VALUE_BYTES_MAX = (128 << 20) - 65536


def encode(*commands):
    """Encodes commands, each a list of arguments or a string of words."""
    parts = []
    for command in commands:
        words = command.split() if isinstance(command, str) else command
        args = [word if isinstance(word, bytes) else word.encode() for word in words]
        parts += [b"*%d\r\n" % len(args)] + [b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args]
    return b"".join(parts)


class Client:
    """Decodes a reply to a str. An error keeps its '-', a null is None, and an aggregate is a list."""

    def __init__(self, address, tls=None):
        if address.startswith("/"):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.connect(address)
        else:
            host, _, port = address.rpartition(":")
            self.socket = socket.create_connection((host, int(port)))
            if tls:
                self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.socket.settimeout(60)
        self.input = self.socket.makefile("rb")

    def send(self, *commands):
        self.socket.sendall(encode(*commands))

    def receive(self):
        line = self.input.readline()
        if not line.endswith(b"\n"):
            raise EOFError("the connection is closed")
        kind, text = line[:1], line[1:-2].decode("latin1")
        if kind == b"_" or (kind in b"$*" and text == "-1"):
            return None
        if kind in b"$=":
            data = self.input.read(int(text) + 2)
            if len(data) < int(text) + 2:
                raise EOFError("the connection is closed")
            return data[:-2].decode("latin1")
        if kind in b"*%~":
            return [self.receive() for _ in range(int(text) * (2 if kind == b"%" else 1))]
        return "-" + text if kind == b"-" else text

    def replies(self, count):
        return [self.receive() for _ in range(count)]

    def run(self, *commands):
        self.send(*commands)
        return self.replies(len(commands))

    def rest(self):
        """Returns all bytes until the server closes the connection."""
        data = b""
        try:
            while part := self.input.read1():
                data += part
        except ConnectionResetError:
            pass
        return data

    def has_input(self):
        return bool(select.select([self.socket], [], [], 0)[0])


def expect(actual, expected):
    assert actual == expected, f"{actual!r:.2000} is not {expected!r:.2000}"


def prefixes(replies):
    return [reply.split()[0] for reply in replies]


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.01)


@contextlib.contextmanager
def stopped(pid):
    def state():
        with open(f"/proc/{pid}/stat") as file:
            return file.read().rpartition(")")[2].split()[0]

    os.kill(int(pid), signal.SIGSTOP)
    try:
        wait_until(lambda: state() == "T")
        yield
    finally:
        os.kill(int(pid), signal.SIGCONT)


def exchange(address, data):
    """Sends bytes, closes the sending side, and returns all that the server sends."""
    client = Client(address)
    client.socket.sendall(data)
    client.socket.shutdown(socket.SHUT_WR)
    return client.rest()


def native(address):
    return RawClient("kv://" + address)


class Cache:
    """A native client that leases a key, and acknowledges the recall only when the test says so."""

    def __init__(self, address, key):
        self.client = native(address)
        self.client.call("hello", {"lease": True})
        assert self.client.call("stat", self.client.call("stat", key)[0])[-1] is True, "no lease was granted"
        self.sequence = None

    def await_recall(self):
        _, method, (self.sequence, *_) = self.client.receive()
        expect(method, "recall")

    def acknowledge(self):
        self.client.send(self.client.request("recalled", self.sequence))


def check_closing(address):
    expect(exchange(address, b"PING\r\nset k 'a b'\n\r\nGET k\r\nPIN"), b"+PONG\r\n+OK\r\n$3\r\na b\r\n")
    client = Client(address)
    client.send("SET k 1", "QUIT", "SET k 2")
    expect(client.rest(), b"+OK\r\n+OK\r\n")
    client = Client(address)
    client.socket.sendall(encode("INCR k") + b"*1\r\n+PING\r\n" + encode("INCR k"))
    expect(client.rest(), b":2\r\n-ERR Protocol error: expected '$', got '+'\r\n")
    for method in b"GET", b"POST", b"PUT", b"OPTIONS", b"SET", b"DEL":
        client = Client(address)
        client.socket.sendall(method + b" /k HTTP/1.1\r\nAccept: */*\r\n\r\nSET k 9\r\n")
        expect(client.rest(), b"-ERR Protocol error: this port does not serve HTTP\r\n")
    expect(Client(address).run("MGET k /k"), [["2", None]])


def check_pieces(address):
    """Keys that need mapping share a buffer, and commands may arrive byte by byte."""
    client = Client(address)
    client.run("SELECT 3", *(f"SET {i:02} {i}" for i in range(40)))
    expect(client.run(*(f"GET {i:02}" for i in range(17))), [str(i) for i in range(17)])
    expect(client.run("GET 01", "MGET 02 03", "PING", "get 04"), ["1", ["2", "3"], "PONG", "4"])
    similar = "GET 01;GET 01 02;GET 01;GE 01;GET 01;GETS 01;OBJECT REFCOUNT 01;object|refcount x 01".split(";")
    expect(prefixes(client.run(*similar)), ["1", "-ERR"] * 4)
    client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    other = Client(address)
    for byte in encode("GET 05", "MGET 06 07"):
        client.socket.send(bytes([byte]))
        other.run("PING")
    expect(client.replies(2), ["5", ["6", "7"]])
    expect(client.run(["MGET"] + ["08"] * 1000, ["GET", "k" * 9000]), [["8"] * 1000, "-ERR key too long"])


def check_like_redis(address, real):
    """The state of a connection changes as in Redis."""
    scripts = [
        "PING a b;ECHO;nosuch a b;SELECT x;SELECT 16;SELECT -1;SELECT 99999999999;SELECT 2;SET k v;SELECT 0;GET k",
        # Redis 8.0 omits the reply to a failed login that follows other commands of a pipeline.
        "AUTH bob x;AUTH x;AUTH default x;AUTH a b c",
        "HELLO 2 AUTH bob x;HELLO x;HELLO 4;HELLO 2 AUTH a;HELLO 2 x",
        "EXEC;DISCARD;MULTI;MULTI;WATCH k;SET k 1;INCR k;EXEC;MULTI;EXEC;MULTI;INCR k;DISCARD;GET k",
        "MULTI;INCR k;nosuch;INCR k;EXEC;MULTI;GET;EXEC;MULTI;INCR k;EXEC x;EXEC;GET k",
        "MULTI;PING;SET k a;ECHO e;INCR k;SELECT 5;SET k b;SELECT 77;UNWATCH;MGET k j;AUTH x;EXEC;GET k;SELECT 0;GET k",
        "WATCH k;SET k c;MULTI;SELECT 5;PING;EXEC;GET k;WATCH k;SET k d;UNWATCH;MULTI;GET k;EXEC",
        "WATCH k j;WATCH i;MULTI;SET i 1;EXEC;WATCH m;SET m 1;MULTI;EXEC;WATCH m;MULTI;EXEC",
        "SELECT 5;WATCH k;SET k x;MULTI;SET k y;RESET;GET k;MULTI;GET k;EXEC;MULTI;QUIT;EXEC",
    ]
    for script in scripts:
        data = encode(*script.split(";"))
        expect(exchange(address, data), exchange(real, data))


def check_recall(address):
    """Later writes execute while an earlier reply waits for a recall, but their replies wait."""
    client, other = Client(address), native(address)
    client.run("SET cached 0")
    cache = Cache(address, "cached")
    client.send("SET cached 1", "PING", "INCR n", "GET cached", "MULTI", "INCR n", "ECHO e", "EXEC", "QUIT")
    client.socket.shutdown(socket.SHUT_WR)
    cache.await_recall()
    wait_until(lambda: other.try_call("get", "n")[1] == b"2")
    assert not client.has_input()
    cache.acknowledge()
    expect(client.replies(9), ["OK", "PONG", "1", "1", "OK", "QUEUED", "QUEUED", ["2", "e"], "OK"])
    expect(client.rest(), b"")


def check_failed_log(address, pid, is_recalling):
    client = Client(address)
    client.run("SET cached 0", "SET old 1")
    cache = Cache(address, "cached") if is_recalling == "yes" else None
    subprocess.run(["prlimit", "--pid", pid, "--fsize=1:unlimited"], check=True)
    client.send("SET cached 1", "PING", "SET b 2", "GET old", "MULTI", "SET c 3", "PING", "EXEC", "ECHO end")
    if cache:
        cache.await_recall()
        cache.acknowledge()
    failed = "-MISCONF"
    expect(prefixes(client.replies(9)), [failed, "PONG", failed, "1", "OK", "QUEUED", "QUEUED", failed, "end"])
    subprocess.run(["prlimit", "--pid", pid, "--fsize=unlimited"], check=True)


def check_replicated(address, replica, replica_pid):
    """A whole pipeline executes before the replica has acknowledged its first write."""
    client, other = Client(address), native(address)
    client.run("SET old 1")
    index = other.call("info", "keyspace")["keyspace"]["nodes"]
    os.kill(int(replica_pid), signal.SIGSTOP)
    client.send(*(command for i in range(500) for command in (f"SET k{i} v", "GET old", f"ECHO {i}")))
    wait_until(lambda: other.call("info", "keyspace")["keyspace"]["nodes"] == index + 500)
    assert not client.has_input()
    os.kill(int(replica_pid), signal.SIGCONT)
    expect(client.replies(1500), [reply for i in range(500) for reply in ("OK", "1", str(i))])
    reader = Client(replica)
    wait_until(lambda: reader.run("GET k499") == ["v"])
    expect(prefixes(reader.run("SET k 1", "MULTI", "SET k 1", "EXEC")), ["-READONLY", "OK", "-READONLY", "-EXECABORT"])
    assert "replica" in reader.run("HELLO 3")[0]


def check_appends_wait(address, key, stopped_pid):
    """Sends a pipeline that the node cannot execute until the stopped process continues."""
    client = Client(address)
    commands = [command for i in range(300) for command in (f"APPEND {key} {i % 10}", f"ECHO {i}")]
    client.send("PING", *commands, f"GET {key}")
    expect(client.receive(), "PONG")
    native(address).call("ping")
    assert not client.has_input()
    os.kill(int(stopped_pid), signal.SIGCONT)
    expect(client.replies(601), [reply for i in range(300) for reply in (str(i + 1), str(i))] + ["0123456789" * 30])


def check_abandoned(address, key):
    """The node closes a connection whose client leaves while its commands wait for the lease."""
    other = native(address)
    before = other.call("info", "net")["net"]["input_bytes"]
    client = Client(address)
    client.send("PING", f"APPEND {key} x", f"APPEND {key} y")
    expect(client.receive(), "PONG")
    client.send(f"APPEND {key} z")
    client.socket.shutdown(socket.SHUT_WR)
    expect(client.rest(), b"")
    # A client that keeps sending is no longer read.
    client = Client(address)
    client.socket.settimeout(0.5)
    with contextlib.suppress(TimeoutError):
        client.socket.sendall(encode("SET flood " + "v" * 10000) * 5000)
    assert other.call("info", "net")["net"]["input_bytes"] < before + (8 << 20)


def check_parked(address, near, far, target_pid):
    mover, other = native(address), native(address)
    mover.call("mset", near + "/a", "1", near + "/b", "1")
    os.kill(int(target_pid), signal.SIGSTOP)
    mover.send(mover.request("rename", near + "/a", far))
    wait_until(lambda: other.call("info", "cluster")["cluster"]["parked"] == 1)
    client = Client(address)
    client.send("PING", f"DEL {near}/c {near}/a", f"SET {near}/b 2")
    expect(client.receive(), "PONG")
    expect(other.call("get", near + "/b"), b"1")
    check_appends_wait(address, near + "/a", target_pid)
    expect(client.replies(2), ["0", "OK"])


def check_passwords(address):
    noauth = "-NOAUTH Authentication required."
    wrong = "-WRONGPASS invalid username-password pair or user is disabled."
    client = Client(address)
    replies = client.run("SET k 1", "MULTI", "AUTH wrong", "GET k", "AUTH secret", "GET k")
    expect(replies, [noauth, noauth, wrong, noauth, "OK", None])
    # The hash of alice's password is checked in another thread, with these commands waiting behind it.
    replies = client.run("SET k 1", "AUTH alice hers", "SET jobs/1 a", "GET k")
    replies += client.run("AUTH default secret", "GET k", "RESET", "GET k")
    expect(prefixes(replies), ["OK", "OK", "OK", "-NOPERM", "OK", "1", "RESET", "-NOAUTH"])
    expect(prefixes(client.run("HELLO 3", ["AUTH", "", "secret"])), ["-NOAUTH", "-WRONGPASS"])
    client.send("HELLO 3 AUTH alice hers SETNAME app", ["SET", "jobs/2", "v" * 100000], "GET jobs/3", "QUIT")
    expect(client.receive()[4:6], ["proto", "3"])
    expect(client.rest(), b"+OK\r\n_\r\n+OK\r\n")

    client = Client(address)
    client.send(*["PING"] * 40)
    expect(client.rest().count(b"NOAUTH"), 17)
    client = Client(address)
    client.socket.sendall(b"*2\r\n$4\r\nAUTH\r\n$100000\r\n")
    expect(client.rest(), b"-ERR Protocol error: invalid bulk length\r\n")


def check_changed_password(address, users):
    client = Client(address)
    expect(client.run("AUTH alice hers"), ["OK"])
    with open(users + ".new", "w") as file:
        digest = subprocess.check_output(["openssl", "passwd", "-6", "new"], text=True).strip()
        file.write(f"alice {digest} read=/\n")
    os.rename(users + ".new", users)
    expect(client.rest(), b"")
    expect(Client(address).run("AUTH alice new"), ["OK"])


def check_full(address):
    first = Client(address)
    expect(first.run("PING"), ["PONG"])
    second = Client(address)
    second.send("SET k 1", "PING")
    expect(second.rest(), b"-ERR max number of clients reached\r\n")
    expect(first.run("GET k"), [None])


def check_full_store(address):
    large = ["SET", "k", "v" * (2 << 20)]
    replies = Client(address).run(large, "MULTI", "SET small 1", large, "EXEC", "GET small")
    aborted = replies[4].replace("EXECABORT Transaction discarded because of: ", "")  # a proxy learns it at EXEC
    for reply in replies[0], aborted if replies[3] == "QUEUED" else replies[3]:
        assert reply.startswith("-OOM command not allowed when used memory > 'maxmemory'."), reply
        assert "(the store is full: it uses " in reply and reply.count("it uses") == 1, reply
    expect(replies[5], None)


def check_transaction_limits(address):
    client = Client(address)
    aborted = "-EXECABORT Transaction discarded because of previous errors."
    replies = client.run("MULTI", *["INCR n"] * 65540, "EXEC", "GET n")
    assert "at most 65536 commands" in replies[65537], replies[65537]
    expect(replies[-2:], [aborted, None])
    expect(client.run("MULTI", *["INCR n"] * 65536, "EXEC")[-1][-1], "65536")
    watch = ["WATCH"] + [str(i) for i in range(40000)]
    first, second, *rest = client.run(watch, watch, "MULTI", "GET n", "EXEC")
    assert first == "OK" and "at most 65536 keys" in second and rest[-1] == ["65536"], (first, second, rest)
    large = ["SET", "k", b"v" * (65 << 20)]
    replies = client.run("MULTI", large, large, "EXEC")
    assert "at most 128 MiB" in replies[2] and replies[3] == aborted, replies
    client.run("MULTI", large)
    other = native(address)
    assert other.call("info", "net")["net"]["input_bytes"] > 65 << 20
    client.socket.shutdown(socket.SHUT_RDWR)
    wait_until(lambda: other.call("info", "net")["net"]["input_bytes"] == 0)


def check_largest_value(address):
    client = Client(address)
    value = "0123456789abcdef" * (VALUE_BYTES_MAX // 16)
    assert client.run(["SET", "k", value], "GET k", "DEL k") == ["OK", value, "1"]
    client.socket.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (128 << 20))
    expect(client.rest(), b"-ERR Protocol error: invalid bulk length\r\n")


def check_write_before_read(address, ca=None):
    """Client libraries write a whole pipeline first. This one fills the socket buffers in both directions."""
    client = Client(address, ca and ssl.create_default_context(cafile=ca))
    value = "v" * 10000
    expect(client.run(*[["SET", "k", value, "GET"]] * 5000), [None] + [value] * 4999)


def check_never_reads(address):
    client, other = Client(address), native(address)
    client.run(["SET", "k", "v" * 100000])
    commands = encode("GET k") * 100000
    client.socket.sendall(commands * 10)
    assert other.call("info", "net")["net"]["output_bytes"] < 4 << 20
    try:
        for _ in range(1000):
            client.socket.sendall(commands)
        raise AssertionError("the server has not closed the connection")
    except (BrokenPipeError, ConnectionResetError):
        wait_until(lambda: other.call("info", "net")["net"]["input_bytes"] == 0)


def check_fairness(address, pid):
    """Commands that need no store take turns with other clients, in a pipeline and in a transaction."""
    client, other = Client(address), Client(address)
    slow = "COMMAND LIST FILTERBY PATTERN *z*z"
    for queued, pipelined in ([], [slow] * 1500), (["MULTI"] + [slow] * 1500, ["EXEC"]):
        other.run("DEL done")
        client.run("PING", *queued)
        with stopped(pid):
            client.socket.sendall("\n".join(pipelined + ["SET done 1\n"]).encode())
            other.send("GET done")
        expect(other.receive(), None)
        expect(client.replies(len(pipelined) + 1)[-1], "OK")


def check_keys_memory(address):
    """A long result of KEYS is refused while half of the server's output limit is used."""
    client, other = Client(address), native(address)
    client.run(["SET", "large", "v" * (60 << 20)], *(f"SET {i:0250} v" for i in range(5000)))
    readers = [Client(address) for _ in range(10)]
    for reader in readers:
        reader.send("GET large")
    wait_until(lambda: other.call("info", "net")["net"]["output_bytes"] > 512 << 20)
    long, short = client.run("KEYS 0*", "KEYS l*")
    expect((long[:9], short), ("-TRYAGAIN", ["large"]))
    for reader in readers:
        reader.input.close()
        reader.socket.close()
    wait_until(lambda: other.call("info", "net")["net"]["output_bytes"] == 0)
    expect(len(client.run("KEYS 0*")[0]), 5000)
    wait_until(lambda: other.call("info", "net")["net"]["output_bytes"] == 0)


def check_concurrent_keys(address, proxy_pid):
    """The results of KEYS that a proxy is collecting from several shards share a limit."""
    client, readers = Client(address), [Client(address) for _ in range(20)]
    client.run(*(f"SET {i:08000} v" for i in range(2000)))
    for reader in readers:
        reader.run("PING")
    with stopped(proxy_pid):
        for reader in readers:
            reader.send("KEYS *")
    replies = (reader.receive() for reader in readers)
    expect({len(reply) if isinstance(reply, list) else reply[:9] for reply in replies}, {2000, "-TRYAGAIN"})
    expect(len(client.run("KEYS *")[0]), 2000)


def check_deep_keys(address):
    """A Redis request may create only so many directories, unlike `kv mset`. A shared parent counts once."""
    client, chain = Client(address), "/d" * 3999
    error = "the keys need more than 262144 new directories; set fewer keys at a time"
    keys = [f"{i}{chain}/k" for i in range(66)]
    pairs = [word for key in keys for word in (key, "v")]
    assert error in client.run(["MSET", *pairs])[0]
    assert error in client.run("MULTI", *(f"SET {key} v" for key in keys), "EXEC")[-1]
    assert error in client.run("MULTI", *(f"COPY source {key} DB 1" for key in keys), "EXEC")[-1]
    expect(client.run("DBSIZE", "MSET " + " ".join(f"0{chain}/{i} v" for i in range(66)), "DBSIZE"), ["0", "OK", "66"])
    subprocess.run(["kv", "mset", *pairs], env={**os.environ, "KV_STORE": "kv://" + address}, check=True)


def check_waiting_input(address, node_pid):
    """Commands that wait in a proxy count toward its input limit."""
    other, large = native(address), "v" * (4 << 20)

    def net():
        return other.call("info", "net")["net"]

    for commands in ["GET k", ["SET", "k", large]], [["KEYS", large]]:
        client = Client(address)
        client.run("DEL k")
        with stopped(node_pid):
            received = net()["bytes_in"]
            client.send(*commands)
            wait_until(lambda: net()["bytes_in"] > received + len(large) + 200 and net()["input_bytes"] >= len(large))
        client.replies(len(commands))
        expect(net()["input_bytes"], 0)


def check_like_node(address, node):
    """A proxy relays RESP3."""
    data = encode(*"HELLO 3;DEL f;GET f;MGET f g;WATCH f;SET f 1;MULTI;EXEC;MULTI;GET g;PING;EXEC;KEYS f".split(";"))
    replies = exchange(address, data).partition(b"modules")[2]
    assert b"*2\r\n_\r\n+PONG" in replies, replies
    expect(replies[10:], exchange(node, data).partition(b"modules")[2][10:])


def check_tls_half_close(address, ca):
    """The replies that wait for a sync follow the client's close_notify."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = ssl.create_default_context(cafile=ca).wrap_bio(incoming, outgoing, server_hostname="127.0.0.1")
    client = Client(address)
    while True:
        try:
            tls.do_handshake()
            break
        except ssl.SSLWantReadError:
            client.socket.sendall(outgoing.read())
            incoming.write(client.input.read1())
    tls.write(encode("SET closed 1", "GET closed"))
    with contextlib.suppress(ssl.SSLWantReadError):
        tls.unwrap()
    client.socket.sendall(outgoing.read())
    incoming.write(client.rest())
    data = b""
    with contextlib.suppress(ssl.SSLZeroReturnError):
        while part := tls.read():
            data += part
    expect(data, b"+OK\r\n$1\r\n1\r\n")


if __name__ == "__main__":
    globals()["check_" + sys.argv[1]](*sys.argv[2:])
