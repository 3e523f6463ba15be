"""The rows of costs.py. Each function prepares a node for a size, and returns the operation to measure.

The size is the operation's limit in kvcore/base/limits.h. Where only memory limits it, the row uses a large number.
"""
import collections
import struct
import time

REFS_MAX, LISTING_MAX, DEPTH_MAX, DEFERRED_MAX, LOCKS_MAX = 65536, 10000, 4096, 2048, 1 << 20
READ_BYTES_MAX, COPY_BYTES_MAX, MANY = (128 << 20) - 65536, 1 << 30, 500_000

Row = collections.namedtuple("Row", "what limit prepare writes options reply_bytes")
ROWS = []


def row(what, limit, writes=False, options=lambda size: (), reply_bytes=lambda size: 0):
    return lambda prepare: ROWS.append(Row(what, limit, prepare, writes, options, reply_bytes))


def keys(count, prefix="dir/"):
    return [f"{prefix}{i:07}" for i in range(count)]


def mset(names):
    return ("mset", *[word for name in names for word in (name, "x")])


def fill(node, names):
    for at in range(0, len(names), REFS_MAX):
        node.client.call(*mset(names[at:at + REFS_MAX]))
    return names


def notify(client, requests):
    """Sends many requests without replies, which is faster in Python, and waits until all have run."""
    client.notify(requests)
    client.call("ping")


def deep(depth):
    return "/".join("d" * depth)


def mount(node):
    client = node.connect()
    client.call("hello", {"lease": True, "session": 0})
    return client


# --- many keys in one request ---

@row("mset", REFS_MAX, writes=True)
def _(node, size):
    return lambda: fill(node, keys(size))


@row("mget, exists", REFS_MAX)
def _(node, size):
    names = fill(node, keys(size))
    return lambda: [node.client.call(method, *names) for method in ("mget", "exists")]


@row("del", REFS_MAX, writes=True)
def _(node, size):
    names = fill(node, keys(size))
    return lambda: node.client.call("del", *names)


@row("ls, readdir of a huge directory, 50 pages pipelined", LISTING_MAX)
def _(node, size):
    fill(node, keys(size * 50))
    page = {"limit": size, "long": True}
    return lambda: node.client.pipeline([("ls", "dir", page), ("readdir", "dir", 0, page)] * 25)


@row("growth of a directory, by mset of 1000", 2 * MANY)
def _(node, size):
    names = keys(size)
    return lambda: node.client.pipeline((mset(names[at:at + 1000]) for at in range(0, size, 1000)), 20)


# --- hard links ---

def link_names(node, size):
    node.client.call("mset", "file", "x", "dir/first", "x")
    notify(node.client, (("link", "file", name) for name in keys(size)))
    return keys(size)


@row("hard links: del", REFS_MAX, writes=True)
def _(node, size):
    names = link_names(node, size)
    return lambda: node.client.call("del", *names)


@row("hard links: expiry of their file", MANY // 2)
def _(node, size):
    link_names(node, size)
    return lambda: (node.client.call("expire", "file", 1), node.await_info("keyspace", "expiring", 0))


# --- deep keys ---

@row("deep key: set, get, rename, del; watched and leased", DEPTH_MAX, writes=True)
def _(node, size):
    key = deep(size)
    node.client.call("set", "other", "x")
    mount(node).call("stat", node.client.call("stat", "other")[0])
    node.connect().send([("watch", "other", {"since": node.info("server", "index")})])
    return lambda: node.client.pipeline([("set", key, "x"), ("get", key), ("rename", key, key[:-1] + "e"),
                                         ("del", key[:-1] + "e")], 1)


@row("deep key: expiry of its top directory", DEPTH_MAX, writes=True)
def _(node, size):
    node.client.call("set", deep(size), "x")
    return lambda: (node.client.call("expire", "d", 0), node.await_info("keyspace", "nodes", 1))


@row("deep key: eviction", DEPTH_MAX, options=lambda size: ("--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"))
def _(node, size):
    node.client.call("mkdir", "kept")
    node.client.call("setxattr", "kept", "user.kv.evict", "never")
    node.client.call("set", deep(size), "x")
    return lambda: node.client.pipeline((("set", name, "x" * 50000) for name in keys(400)), 1)


@row("deep keys: mset, mget, del of 1000", DEPTH_MAX - 4, writes=True)
def _(node, size):
    names = keys(1000, deep(size) + "/")
    return lambda: node.client.pipeline([mset(names), ("mget", *names), ("del", *names)], 1)


@row("mget through 40 symlinks of 4 KiB", REFS_MAX)
def _(node, size):
    names = fill(node, keys(size))
    for i in range(40):
        node.client.call("symlink", f"link{i}", "./" * 2040 + (f"link{i + 1}" if i < 39 else "dir"))
    return lambda: node.client.call("mget", *[name.replace("dir", "link0") for name in names])


@row("mget of keys that each end in 40 symlinks of 4 KiB", REFS_MAX)
def _(node, size):
    node.client.call("set", "link40", "x")
    for i in range(40):
        node.client.call("symlink", f"link{i}", "./" * 2040 + f"link{i + 1}")
    return lambda: node.client.call("mget", *["link0"] * size)


def keys_with_deep_parents(node, size):
    """Consecutive keys share no directory."""
    parents = fill(node, [f"{i}/{deep(DEPTH_MAX - 10)}/first" for i in range(8)])
    return [parents[i % 8].replace("first", f"{i:07}") for i in range(size)]


@row("different deep parents: mget, exists", 16000)
def _(node, size):
    names = keys_with_deep_parents(node, size)
    return lambda: [node.client.call(method, *names) for method in ("mget", "exists")]


@row("different deep parents: mset, del", 4000, writes=True)
def _(node, size):
    names = keys_with_deep_parents(node, size)
    return lambda: (fill(node, names), node.client.call("del", *names))


# --- values ---

@row("get", READ_BYTES_MAX, reply_bytes=lambda size: size)
def _(node, size):
    node.client.call("set", "file", bytes(size))
    return lambda: node.client.call("get", "file")


def large_file(node, size):
    piece = b"x" * (size // 32)
    node.client.pipeline([("append", "file", piece)] * 32, 1)


@row("copy, 4 pipelined", COPY_BYTES_MAX)
def _(node, size):
    large_file(node, size)
    node.client.call("create", "copy")
    return lambda: node.client.pipeline(("copy", "file", 0, "copy", i << 30, size) for i in range(4))


@row("seek, truncate, del of a large value", 1 << 29)
def _(node, size):
    large_file(node, size)
    return lambda: node.client.pipeline(
        [("seek", "file", 0, {"hole": True}), ("setattr", "file", {"size": size // 10}), ("del", "file")], 1)


# --- xattrs ---

def xattr_names(size):
    return [f"user.{i:04x}" for i in range(size)]


@row("xattrs: set, list, remove all", 262144 // 9, writes=True)
def _(node, size):
    node.client.call("set", "file", "x")
    names = xattr_names(size)
    return lambda: node.client.pipeline([*[("setxattr", "file", name, "") for name in names], ("listxattr", "file"),
                                         *[("removexattr", "file", name) for name in reversed(names)]])


@row("xattrs: mset of 10,000 below them", 262000 // 9)
def _(node, size):
    node.client.call("mkdir", "dir")
    node.client.call("setxattr", "", "user.kv.default-ttl", "1h")
    notify(node.client, (("setxattr", "dir", name, "") for name in xattr_names(size)))
    return lambda: fill(node, keys(10000))


@row("ACL entries: mset of 1000 that inherit them", 507, writes=True)
def _(node, size):
    entries = [(1, 0xffffffff), *[(2, uid) for uid in range(size)], *[(tag, 0xffffffff) for tag in (4, 16, 32)]]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", tag, 7, uid) for tag, uid in entries)
    node.client.call("mkdir", "dir")
    node.client.call("setxattr", "dir", "system.posix_acl_default", acl)
    return lambda: fill(node, keys(1000))


# --- expiry and eviction ---

def expire_together(node, names):
    """Returns the time on this process's monotonic clock at which all have expired."""
    instant = time.monotonic() + 0.3 + len(names) * 1.2e-5
    for at in range(0, len(names), 1000):
        ttl_ms = max(1, int((instant - time.monotonic()) * 1000))
        notify(node.client, (("expire", name, ttl_ms) for name in names[at:at + 1000]))
    return instant


@row("files that expire together, and ls", MANY // 2)
def _(node, size):
    instant = expire_together(node, fill(node, keys(size)))
    return lambda: (time.sleep(max(0, instant + 0.02 - time.monotonic())), node.client.call("ls", "dir"),
                    node.await_info("keyspace", "expiring", 0))


@row("directories that expire together, and ls", MANY // 5)
def _(node, size):
    fill(node, [f"{name}/sub/file" for name in keys(1000, "other/")])
    notify(node.client, (("mkdir", name, {"parents": True}) for name in keys(size)))
    instant = expire_together(node, keys(size))
    return lambda: (time.sleep(max(0, instant + 0.02 - time.monotonic())),
                    node.client.call("ls", "other", {"long": True}), node.await_info("keyspace", "expiring", 0))


@row("expiry of a directory with its files", MANY // 5, writes=True)
def _(node, size):
    fill(node, keys(size))
    return lambda: (node.client.call("expire", "dir", 0), node.await_info("keyspace", "nodes", 1))


@row("one set that evicts so many keys", MANY, writes=True,
     options=lambda size: ("--maxmemory", str(size * 125), "--maxmemory-policy", "allkeys-lru"))
def _(node, size):
    node.client.pipeline((mset(keys(1000, f"dir/{i}-")) for i in range(size * 13 // 10000)), 10)
    return lambda: node.client.call("set", "large", bytes(size * 110))


# --- locks ---

def record(owner, offset, **more):
    return {"kind": "posix", "owner": owner, "offset": offset, "length": 1, **more}


def end_session(node, client, section, field, value=0):
    client.close()
    node.await_info(section, field, value)


@row("record locks of as many owners: lock, getlock, session end", LOCKS_MAX // 4)
def _(node, size):
    client = node.connect()
    client.call("set", "file", "")
    return lambda: (notify(client, (("lock", "file", record(i, 2 * i)) for i in range(size))),
                    node.client.call("getlock", "file", {"kind": "posix"}), node.client.call("locks"),
                    end_session(node, client, "locks", "held"))


@row("record locks of one owner: one unlock", LOCKS_MAX)
def _(node, size):
    node.client.call("set", "file", "")
    notify(node.client, (("lock", "file", record(1, 2 * i)) for i in range(size)))
    return lambda: node.client.call("unlock", "file", {"kind": "posix", "owner": 1})


@row("record locks of one owner: one lock that merges them", LOCKS_MAX - 1)
def _(node, size):
    node.client.call("set", "file", "")
    notify(node.client, (("lock", "file", record(1, 2 * i)) for i in range(size)))
    return lambda: node.client.call("lock", "file", {"kind": "posix", "owner": 1})


@row("record locks of one owner: session expiry", LOCKS_MAX, options=lambda size: ("--lease", "1s"))
def _(node, size):
    client = node.connect()
    client.call("hello", {"session": 0})
    client.call("set", "file", "")
    notify(client, (("lock", "file", record(1, 2 * i)) for i in range(size)))
    return lambda: end_session(node, client, "locks", "held")


@row("locks on as many files: session end", LOCKS_MAX)
def _(node, size):
    client = node.connect()
    notify(client, (("lock", name) for name in fill(node, keys(size))))
    return lambda: end_session(node, client, "locks", "held")


@row("waiting record locks: all granted at once", 10 * DEFERRED_MAX)
def _(node, size):
    holder, step = node.connect(), DEFERRED_MAX
    holder.call("set", "file", "")
    notify(holder, (("lock", "file", record(i, 2 * i)) for i in range(size)))

    def operation():
        for at in range(0, size, step):
            node.connect().send([("lock", "file", record(i, 2 * i, wait=True)) for i in range(at, at + step)])
        node.await_info("locks", "waiting", size)
        end_session(node, holder, "locks", "waiting")
    return operation


@row("waiting flock locks: granted in turn", DEFERRED_MAX)
def _(node, size):
    node.client.call("set", "file", "")
    return lambda: node.client.pipeline([*[("lock", "file", {"owner": i, "wait": True}) for i in range(size)],
                                         *[("unlock", "file", {"owner": i}) for i in range(size)]], 2 * size)


@row("waiting record locks: a chain to search for deadlocks", DEFERRED_MAX)
def _(node, size):
    client = node.connect()
    client.call("set", "file", "")
    notify(client, (("lock", "file", record(i, 2 * i)) for i in range(size + 1)))
    waits = [("lock", "file", record(i + 1, 2 * i, wait=True)) for i in range(size)]
    client.send(waits[:-1])
    node.await_info("locks", "waiting", size - 1)
    return lambda: (client.send(waits[-1:]), node.await_info("locks", "waiting", size),
                    end_session(node, client, "locks", "held"))


# --- watchers ---

def start_watches(node, requests, per_client):
    since = {"since": node.info("server", "index")}
    for at in range(0, len(requests), per_client):
        node.connect().send([("watch", *prefixes, since) for prefixes in requests[at:at + per_client]])
    node.await_info("watch", "waiting", len(requests))


@row("watchers of one mset of 10,000", 500)
def _(node, size):
    start_watches(node, [["dir"]] * size, 1)
    watchers = node.clients[-size:]
    return lambda: (fill(node, keys(10000)), [watcher.socket.recv(1) for watcher in watchers])


@row("watchers of one set", 200_000)
def _(node, size):
    start_watches(node, [["dir"]] * size, DEFERRED_MAX)
    return lambda: node.client.call("set", "dir/file", "x")


@row("watchers of 64 other keys each: mset, rename", 8000)
def _(node, size):
    start_watches(node, [keys(64, f"{i}/") for i in range(size)], DEFERRED_MAX)
    return lambda: (fill(node, keys(10000)), node.client.pipeline([("rename", "dir", "d"), ("rename", "d", "dir")] * 50))


# --- sessions and leases ---

@row("leases of one session: grant, session end", 2 * MANY)
def _(node, size):
    fill(node, keys(size // 2))
    client, directory = mount(node), node.client.call("stat", "dir")[0]

    def operation():
        cookie = 0
        while page := client.call("readdir", directory, cookie, {"lease": True, "limit": LISTING_MAX}):
            cookie = page[-1][1]
        client.call("bye")
        end_session(node, client, "leases", "count")
    return operation


@row("mounts recalled by one mset of 10,000", 1000)
def _(node, size):
    directory = node.client.call("mkdir", "dir")[0]
    mounts = [mount(node) for _ in range(size)]
    for client in mounts:
        client.call("stat", directory)

    def operation():
        node.client.send([mset(keys(10000))])
        for client in mounts:
            client.call("recalled", client.message()[2][0])
        node.client.receive()
    return operation


@row("held inodes: session end", MANY)
def _(node, size):
    client = node.connect()
    notify(client, [("tmpfile", "")] * size)
    return lambda: end_session(node, client, "keyspace", "nodes", 1)


@row("inuse, session end", REFS_MAX // 4)
def _(node, size):
    ids = [attributes[0] for attributes in node.client.pipeline(("stat", name) for name in fill(node, keys(size)))]
    client = mount(node)
    return lambda: (client.call("inuse", *ids), client.call("bye"), end_session(node, client, "keyspace", "in_use"))


@row("sessions with leases: hello, clients, end", 4000)
def _(node, size):
    def operation():
        mounts = [mount(node) for _ in range(size)]
        node.client.call("clients")
        for client in mounts:
            client.call("bye")
        for client in mounts:
            client.close()
        node.await_info("sessions", "lasting", 0)
    return operation
