"""An independent protocol client, and checks that use it. It needs only python3-msgpack and a socket.

    raw_client.py ADDRESS CHECK [ARGUMENT...]     ADDRESS: kv://HOST:PORT or kv+unix://PATH

Each function check_NAME is one check. The program exits with status 0, or with the failed assertion.
"""
import resource
import select
import socket
import struct
import sys

import msgpack

REQUEST, RESPONSE, NOTIFICATION = 0, 1, 2


class RawClient:
    def __init__(self, address, timeout_s=20):
        kind, _, place = address.partition("://")
        if kind == "kv+unix":
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.connect(place)
        else:
            host, _, port = place.rpartition(":")
            self.socket = socket.create_connection((host, int(port)), timeout_s)
        self.socket.settimeout(timeout_s)
        self.unpacker = msgpack.Unpacker(raw=False, strict_map_key=False, max_buffer_size=1 << 30)
        self.id = 0

    def send(self, data):
        self.socket.sendall(data)

    def request(self, method, *params, use_bin_type=True):
        self.id += 1
        return msgpack.packb([REQUEST, self.id, method, list(params)], use_bin_type=use_bin_type)

    def receive(self):
        """Returns the next message, or None if the connection is closed."""
        while True:
            for message in self.unpacker:
                return message
            try:
                data = self.socket.recv(1 << 20)
            except ConnectionResetError:
                return None
            if not data:
                return None
            self.unpacker.feed(data)

    def try_call(self, method, *params):
        """Sends a request, and returns the reply's error and result."""
        self.send(self.request(method, *params))
        kind, id, error, result = self.receive()
        assert kind == RESPONSE and id == self.id, (kind, id)
        return error, result

    def call(self, method, *params):
        error, result = self.try_call(method, *params)
        assert error is None, f"{method}{params}: {error}"
        return result

    def expect_error(self, code, text, method, *params):
        error, result = self.try_call(method, *params)
        assert error is not None, f"{method}{params}: no error, but {result!r}"
        assert isinstance(error, list) and len(error) == 3 and result is None, (error, result)
        assert error[0] == code and text in error[1], f"{method}: {error} is not {code} with {text!r}"

    def expect_disconnect(self, data):
        """Sends invalid data, and asserts that the server closes the connection without a reply."""
        try:
            self.send(data)
        except (BrokenPipeError, ConnectionResetError):
            return
        message = self.receive()
        assert message is None, f"unexpected reply {message}"


def check_simple(address):
    """Basic operations work on a new connection, without hello."""
    s = RawClient(address)
    assert s.call("ping") == "pong"
    assert s.call("set", "greeting", "hello") > 0
    assert s.call("get", "greeting") == b"hello"
    assert s.call("exists", "greeting", "nope") == 1
    assert s.call("set", "dir/one", b"1") > 0
    assert s.call("append", "dir/one", b"2") == 2
    assert s.call("incr", "dir/n") == 1
    assert s.call("incr", "dir/n", -3) == -2
    assert s.call("getrange", "greeting", 1, -2) == b"ell"
    assert s.call("mset", "dir/x", "1", "dir/y", "2") is None
    assert [bytes(v, "utf8") if isinstance(v, str) else v for v in s.call("mget", "dir/x", "dir/y", "dir/z")] == [
        b"1", b"2", None]
    assert s.call("ls") == ["dir", "greeting"]
    assert s.call("ls", "dir") == ["n", "one", "x", "y"]
    assert s.call("ls", "dir", {"after": "n", "limit": 1}) == ["one"]
    assert s.call("expire", "greeting", 6000000) is True
    assert 5000000 < s.call("ttl", "greeting") <= 6000000
    assert s.call("persist", "greeting") is True
    assert s.call("del", "greeting", "nope") == 1
    assert s.call("info")["keyspace"]["nodes"] >= 5
    assert set(s.call("info", "memory")) == {"memory"}


def check_hello(address):
    s = RawClient(address)
    hello = s.call("hello", {"client": "raw_client"})
    assert hello["server"] == "kvcored" and hello["protocol"] == 1 and hello["version"], hello
    other = RawClient(address)
    assert other.call("hello")["session"] != hello["session"]


def check_str_or_bin(address):
    """Keys and values may be str or bin. Replies use bin for values, and str for names that are valid UTF-8."""
    s = RawClient(address)
    s.call("set", b"key", "Grüße")
    assert s.call("get", "key") == "Grüße".encode()
    s.call("set", "key", b"\x00\xff")
    assert s.call("get", b"key") == b"\x00\xff"
    s.call("set", b"dir/\xff\n", b"v")
    s.call("set", "dir/ü", b"v")
    assert s.call("ls", b"dir") == ["ü", b"\xff\n"]
    # MessagePack libraries that predate bin send raw, which is str on the wire.
    s.send(s.request("set", b"old", b"\xc3\x28", use_bin_type=False))
    assert s.receive()[2] is None
    assert s.call("get", "old") == b"\xc3\x28"


def check_refs(address):
    """An inode can be addressed by key, by id, or by [directory id, name]."""
    s = RawClient(address)
    s.call("set", "dir/file", "v")
    dir_id, file_id = s.call("stat", "dir")[0], s.call("stat", "dir/file")[0]
    assert s.call("get", file_id) == b"v"
    assert s.call("get", [dir_id, "file"]) == b"v"
    assert s.call("get", [dir_id, b"file"]) == b"v"
    s.call("set", [dir_id, "other"], "w")
    assert s.call("get", "dir/other") == b"w"
    assert s.call("ls", dir_id) == ["file", "other"]
    s.call("rename", [dir_id, "file"], [1, "moved"])
    assert s.call("get", file_id) == b"v"
    assert s.call("stat", "moved")[0] == file_id
    s.call("del", "moved")
    s.expect_error("ESTALE", "", "get", file_id)
    s.expect_error("EINVAL", "", "get", [dir_id, "a/b"])
    s.expect_error("EINVAL", "", "get", [dir_id, ".."])


def check_mount_operations(address):
    """The operations that a mount uses: create, write, read, attributes, links, xattrs and readdir."""
    s = RawClient(address)
    s.call("mkdir", "dir", {"mode": 0o700})
    attr = s.call("create", "dir/file", {"mode": 0o640, "nx": True})
    assert attr[2] == 0o100640 and len(attr) == 14, attr
    s.expect_error("EEXIST", "", "create", "dir/file", {"nx": True})
    assert s.call("write", attr[0], 3, b"abc") == 6
    assert s.call("read", attr[0], 0, 100) == b"\0\0\0abc"
    assert s.call("setattr", attr[0], {"size": 4, "mtime": 5})[9] == 5
    s.call("symlink", "dir/link", "file")
    assert s.call("readlink", "dir/link") == b"file"
    assert s.call("dirkey", "dir") == b"dir"
    assert s.call("link", "dir/file", "dir/second")[5] == 2
    s.call("setxattr", "dir/file", "user.x", b"1")
    assert s.call("getxattr", "dir/file", "user.x") == b"1"
    assert s.call("listxattr", "dir/file") == ["user.x"]
    s.call("removexattr", "dir/file", "user.x")
    names = sorted(entry[0] for entry in s.call("readdir", "dir", 0))
    assert names == ["file", "link", "second"], names
    s.call("rename", "dir/second", "dir/file2")
    s.call("unlink", "dir/file2")
    s.expect_error("ENOTEMPTY", "", "rmdir", "dir")
    assert s.call("statfs")["name_bytes_max"] == 255
    assert s.call("sync", "dir/file") is None


def check_errors(address):
    s = RawClient(address)
    s.call("mkdir", "dir")
    s.expect_error("ENOENT", "", "get", "nope")
    s.expect_error("EISDIR", "", "get", "dir")
    s.expect_error("EEXIST", "", "mkdir", "dir")
    s.expect_error("ENOSYS", "frobnicate", "frobnicate", "x")
    s.expect_error("ENOSYS", "", "")
    # The error for an invalid argument names the operation and the argument.
    s.expect_error("EINVAL", "set: argument 2 (value)", "set", "key", 5)
    s.expect_error("EINVAL", "set: argument 2 (value) is missing", "set", "key")
    s.expect_error("EINVAL", "get: argument 1 (inode)", "get", None)
    s.expect_error("EINVAL", "get: argument 1 (inode)", "get", -1)
    s.expect_error("EINVAL", "get: argument 1 (inode)", "get", [1, 2, 3])
    s.expect_error("EINVAL", "", "get", "a", "b")
    s.expect_error("EINVAL", "incr: argument 2 (delta)", "incr", "n", "5")
    s.expect_error("EINVAL", "incr: argument 2 (delta)", "incr", "n", 2**63)
    s.expect_error("EINVAL", "unknown option 'bogus'", "set", "key", "v", {"bogus": 1})
    s.expect_error("EINVAL", "option 'nx' must be true or false", "set", "key", "v", {"nx": 1})
    s.expect_error("EINVAL", "takes no option 'after'", "set", "key", "v", {"after": "x"})
    s.expect_error("EINVAL", "", "read", 1, -1, 5)
    s.send(msgpack.packb([REQUEST, 77, "get", "no array"]))
    _, id, error, _ = s.receive()
    assert id == 77 and error[0] == "EINVAL" and "must be an array" in error[1], error
    assert s.call("ping") == "pong"
    s.expect_error("ENOENT", "", "get", "key")


def check_bad_keys(address):
    s = RawClient(address)
    part = "p" * 255
    bad = {
        "": "EINVAL", "a//b": "EINVAL", "/a": "EINVAL", "a/": "EINVAL", ".": "EINVAL", "..": "EINVAL", "../x": "EINVAL",
        "a/./b": "EINVAL", "a/../b": "EINVAL", "a\0b": "EINVAL", "n" * 256: "ENAMETOOLONG", "a/" + "n" * 256: "ENAMETOOLONG",
        "/".join([part] * 16) + "p": "ENAMETOOLONG",
    }
    for key, code in bad.items():
        for method, *rest in ("set", b"v"), ("get",), ("mkdir",), ("stat",), ("incr",), ("unlink",), ("append", b"v"):
            # The empty key is the root directory, so stat succeeds.
            if key == "" and method in ("stat",):
                continue
            error, result = s.try_call(method, key, *rest)
            assert error, f"{method} {key[:20]!r} was not refused: {result}"
            if key != "":
                assert error[0] == code, f"{method} {key[:20]!r}: {error} is not {code}"
            assert len(error[1]) > 10
    assert s.call("ls") == []
    s.call("set", "/".join([part] * 16), "v")
    s.call("set", "...", "v")


def check_pipelining(address):
    """Each of many pipelined requests gets its own reply, in any order."""
    s = RawClient(address)
    wanted = {}
    batch = b""
    for i in range(2000):
        batch += s.request("set", f"k{i}", f"v{i}")
        wanted[s.id] = None
        batch += s.request("get", f"k{i}")
        wanted[s.id] = f"v{i}".encode()
        batch += s.request("get", f"nope{i}")
        wanted[s.id] = "ENOENT"
    s.send(batch)
    for _ in range(len(wanted)):
        kind, id, error, result = s.receive()
        expected = wanted.pop(id)
        assert kind == RESPONSE
        assert error[0] == expected if error else expected is None or result == expected, (id, error, result)
    assert not wanted


def check_bytewise(address):
    """A request may arrive byte by byte, or in two parts with the next request attached."""
    s = RawClient(address)
    if s.socket.family == socket.AF_INET:
        s.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for byte in s.request("set", "key", b"v" * 300):
        s.send(bytes([byte]))
    assert s.receive()[2] is None
    two = s.request("get", "key") + s.request("ping")
    s.send(two[:7])
    s.send(two[7:])
    assert s.receive()[3] == b"v" * 300
    assert s.receive()[3] == "pong"


def check_notification(address):
    """A notification is executed and gets no reply."""
    s = RawClient(address)
    s.send(msgpack.packb([NOTIFICATION, "set", ["key", "v"]]))
    s.send(msgpack.packb([NOTIFICATION, "nosuch", []]))
    assert s.call("get", "key") == b"v"


def check_message_ids(address):
    """Any 32-bit value is a valid message id."""
    s = RawClient(address)
    for id in 0, 1, 127, 128, 65536, 2**32 - 1:
        s.send(msgpack.packb([REQUEST, id, "ping", []]))
        assert s.receive() == [RESPONSE, id, None, "pong"]


def check_large(address):
    """A 64 MiB value fits in one request and in one reply. Oversized replies and files fail with EFBIG."""
    s = RawClient(address)
    value = bytes(range(256)) * (64 << 12)
    s.call("set", "large", value)
    assert s.call("get", "large") == value
    s.call("append", "large", value)
    s.expect_error("EFBIG", "", "get", "large")
    assert s.call("getrange", "large", 0, 9) == value[:10]
    s.expect_error("EFBIG", "", "write", s.call("stat", "large")[0], 1 << 44, b"v")
    s.expect_error("EFBIG", "", "setrange", "large", 1 << 60, b"v")
    s.expect_error("EFBIG", "", "setattr", "large", {"size": (1 << 44) + 1})
    assert s.call("stat", "large")[6] == 2 * len(value)


def check_hostile(address):
    """Malformed or oversized messages immediately close their own connection, and no other."""
    bystander = RawClient(address)
    bystander.call("set", "key", "v")
    deep = b"\x91" * 100
    hostile = {
        "an array of four billion": b"\xdd\xff\xff\xff\xff",
        "a request with four billion parameters": b"\x94\x00\x01\xa3get\xdd\xff\xff\xff\xff",
        "a string of four gigabytes": b"\x94\x00\x01\xdb\xff\xff\xff\xff",
        "a value of 129 MiB": b"\x94\x00\x01\xa3set\x92\xa3key\xc6" + struct.pack(">I", 129 << 20),
        "a map of two billion": b"\x94\x00\x01\xa3set\x93\xa1k\xa1v\xdf\x7f\xff\xff\xff",
        "a hundred arrays in each other": b"\x94\x00\x01\xa3get" + deep,
        "a byte that MessagePack never uses": b"\x94\x00\x01\xa3get\x91\xc1",
        "a map in place of a message": b"\x81\xa1a\xa1b",
        "an array of one": b"\x91\x00",
        "a request with an id that is a string": msgpack.packb([REQUEST, "one", "ping", []]),
        "a request with a method that is a number": msgpack.packb([REQUEST, 1, 5, []]),
        "a message of type 7": msgpack.packb([7, 1, "ping", []]),
        "a response to nothing": msgpack.packb([RESPONSE, 1, None, None]),
    }
    for what, data in hostile.items():
        try:
            RawClient(address).expect_disconnect(data)
        except (AssertionError, OSError) as error:
            raise AssertionError(f"{what}: {error!r}")
        assert bystander.call("get", "key") == b"v", what


def check_half_messages(address):
    """A client that disconnects in the middle of a message has no effect on the store."""
    whole = RawClient(address).request("set", "key", b"x" * 100000)
    for length in 1, 2, 10, 50000, len(whole) - 1:
        s = RawClient(address)
        s.send(whole[:length])
        s.socket.close()
    s = RawClient(address)
    s.expect_error("ENOENT", "", "get", "key")


def check_no_password(address):
    s = RawClient(address)
    for method, *params in ("get", "key"), ("set", "key", "v"), ("info",), ("ls",), ("ping",), ("stat", 1):
        s.expect_error("NOAUTH", "password", method, *params)
    s.expect_error("NOAUTH", "", "hello", {"password": "wrong"})
    s.expect_error("NOAUTH", "", "hello", {"password": ""})
    s.expect_error("NOAUTH", "", "hello")
    s.expect_error("NOAUTH", "", "get", "key")
    s.call("hello", {"password": "secret"})
    assert s.call("ls") == []
    RawClient(address).expect_error("NOAUTH", "", "ls")


def check_stops_reading(address):
    """The server stops reading from a client that does not read its replies.

    Other clients are still served, and the server's memory stays bounded.
    """
    bystander = RawClient(address)
    bystander.call("set", "large", b"x" * (1 << 20))
    pid = bystander.call("info")["server"]["pid"]
    before = resident_bytes(pid)
    greedy = RawClient(address)
    greedy.socket.setblocking(False)
    sent = 0
    request = greedy.request("get", "large") * 100
    while select.select([], [greedy.socket], [], 1)[1] and sent < 1 << 20:
        try:
            greedy.socket.send(request)
            sent += 100
        except BlockingIOError:
            pass
    assert sent < 1 << 20, "the server never stopped reading"
    assert bystander.call("get", "large") == b"x" * (1 << 20)
    grown = resident_bytes(pid) - before
    assert grown < 64 << 20, f"the server has grown by {grown} bytes"
    # The client is paused, not disconnected: it gets its replies once it reads.
    assert bystander.call("info")["clients"]["connections"] == 2
    greedy.socket.settimeout(20)
    for _ in range(50):
        assert greedy.receive()[3] == b"x" * (1 << 20)


def resident_bytes(pid):
    with open(f"/proc/{pid}/statm") as file:
        return int(file.read().split()[1]) * resource.getpagesize()


def check_connections(address, count):
    """All of `count` simultaneous connections are served, and are released when they close."""
    count = int(count)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    clients = [RawClient(address) for _ in range(count)]
    for s in clients:
        s.send(s.request("incr", "n"))
    assert sorted(s.receive()[3] for s in clients) == list(range(1, count + 1))
    assert clients[0].call("info")["clients"]["connections"] >= count
    for s in clients[1:]:
        s.socket.close()
    while clients[0].call("info")["clients"]["connections"] > 1:
        pass


def check_too_many_connections(address, count):
    """A connection beyond the limit gets BUSY or is closed, until another one closes. The others keep working."""
    count = int(count)
    clients = [RawClient(address) for _ in range(count)]
    for s in clients:
        assert s.call("ping") == "pong"
    for _ in range(3):
        extra = RawClient(address)
        try:
            extra.send(extra.request("ping"))
            reply = extra.receive()
        except (BrokenPipeError, ConnectionResetError):
            reply = None
        assert reply is None or reply[2][0] == "BUSY", reply
    for s in clients:
        assert s.call("ping") == "pong"
    clients.pop().socket.close()
    while clients[0].call("info")["clients"]["connections"] >= count:
        pass
    assert RawClient(address).call("ping") == "pong"


def check_full(address):
    """At maxmemory, writes fail with ENOSPC and a reason, no data is lost, and deletes still work."""
    s = RawClient(address)
    stored = 0
    while True:
        error, _ = s.try_call("set", f"k{stored}", b"x" * 100000)
        if error:
            break
        stored += 1
        assert stored < 1000
    assert error[0] == "ENOSPC" and "maxmemory" in error[1], error
    assert stored > 50
    for i in range(stored):
        assert s.call("get", f"k{i}") == b"x" * 100000
    s.expect_error("ENOSPC", "", "append", "k0", b"x" * 200000)
    assert s.call("del", *(f"k{i}" for i in range(0, stored, 2))) == (stored + 1) // 2
    s.call("set", "again", b"x" * 100000)


def check_causes(address):
    """An error has a cause only for a client that has announced support. The store must be too small for 8 MB."""
    for announces in (False, True):
        s = RawClient(address)
        s.id = 65534 if announces else 0
        s.call("hello")
        if not announces:
            s.id = 65534  # a client that counts its requests reaches this id by chance
            s.call("hello")
        error, _ = s.try_call("set", "big", b"x" * 8000000)
        assert error[0] == "ENOSPC" and "the store is full: it uses" in error[1], error
        assert error[2:] == ([None, 0, "maxmemory"] if announces else [None]), error
        error, _ = s.try_call("get", "big", {"future": True})
        assert error[0] == "EINVAL" and "unknown option 'future'" in error[1], error
        assert error[2:] == ([None, 0, "unknown_option"] if announces else [None]), error
        assert s.try_call("get", "big")[0][2:] == [None]


def check_moved_cause(address, cause):
    """The error of the `hello` that announces support already has its cause."""
    s = RawClient(address)
    s.id = 65534
    error, _ = s.try_call("hello")
    assert error[0] == "MOVED" and error[2:] == [None, 0, cause], error


def check_register_key(address, key):
    """Watches the key for closes, and disconnects like a watcher that has crashed."""
    client = RawClient(address)
    client.call("hello", {"session": 0})
    client.call("watch", key, {"long": True})


def check_print_closes(address, key):
    """Prints the closes, complete writes and renames in the whole history."""
    client = RawClient(address)
    client.call("set", "last write", "")  # a watch without events would block
    since = client.call("info", "watch")["watch"]["oldest_index"]
    for row in client.call("watch", key, "last write", {"long": True, "since": since}):
        if row.get("key") != "last write" and (row.get("event") in ("close", "rename") or row.get("closed")):
            print(row["event"], row["key"])
    client.call("bye")


def check_await_close(address, key):
    """Waits for the first close, through the proxy of a cluster."""
    client = RawClient(address)
    rows = client.call("watch", key, {"long": True})
    print("watching", flush=True)
    while not (closes := [row for row in rows if row.get("event") == "close"]):
        rows = client.call("watch", key, {"long": True, "cursor": rows[-1]["cursor"]})
    print("close", closes[0]["key"])


def main():
    address, name, *arguments = sys.argv[1:]
    globals()["check_" + name](address, *arguments)


if __name__ == "__main__":
    main()
