"""What goes wrong while others act, one thing at a time. Each is over when its function returns.

    stop     a host stands still for a while: its processes rest and its daemon is stopped (SIGSTOP)
    daemon   only the daemon is stopped, and programs go on: they may see the old, which kvfs(8) says; to look at that
    cut      a mount's connection is cut (ss -K)
    link     the network of a mount is gone for a while: it is in a namespace of its own
    server   the server is killed and started again; it has a data directory
    mount    a mount is killed, and mounted again
    handover, primary, pause, replica      of a store with replicas:
             the primary hands over; it is killed, or stopped for a while (SIGSTOP), and another promoted; a replica is
             killed; whoever was killed is started again, and all are in sync at the end
    host     the primary and a mount are killed together, and another node is promoted
    frozen   the primary is killed while a mount's daemon is stopped, and another node is promoted
    move     of a cluster: the slot of one of the round's names moves to another shard. Where this is among the faults, half
             of the others have a move beside them
    proxy    kvproxy is killed and started again

With sentinels nobody is promoted by hand: they fail the primary over.
"""
import random
import signal
import time

from rig import await_for

KINDS = ("stop", "daemon", "cut", "link", "server", "mount", "handover", "primary", "pause", "replica", "host", "frozen", "move",
         "proxy")
KEEP_LOCKS = ("handover", "primary", "pause", "replica", "move")  # no mount is cut off from whichever node serves
NEED_ROOT = ("cut", "link")


class Faults:
    def __init__(self, rig, kinds, seed):
        self.rig, self.kinds, self.chance = rig, kinds, random.Random(f"{seed} faults")

    def strike(self):
        """One of them; says what it was."""
        kind = self.chance.choice(self.kinds)
        mounts = [mount for mount in self.rig.mounts if kind != "link" or mount.namespace]
        finish = None
        if self.rig.shards:
            self.rig.aim(self.chance)
        if kind != "move" and "move" in self.kinds and self.chance.random() < 0.5:
            finish = self.rig.move_beside(random.Random(self.chance.random()))
        time.sleep(self.chance.uniform(0, 0.1))
        said = getattr(self, kind)(self.chance.choice(mounts)) or ""
        if finish:
            finish()
        return f"{kind} {said}" + " beside a move" * bool(finish)

    def move(self, _):
        return ", ".join(self.rig.move(self.chance) for _ in range(self.chance.randint(1, 3)))

    def proxy(self, _):
        self.rig.proxy.kill()
        self.rig.proxy.wait()
        self.rig.start_proxy()

    def a_while(self):
        """Often less than a lease, often more."""
        return self.chance.uniform(0, 2.5 * self.rig.lease_s)

    def stop(self, mount):
        with mount.at_rest():
            self.daemon(mount)
            mount.has_woken()
        return mount.name

    def daemon(self, mount):
        mount.process.send_signal(signal.SIGSTOP)
        time.sleep(self.a_while())
        mount.process.send_signal(signal.SIGCONT)
        return mount.name

    def cut(self, mount):
        mount.cut()
        return mount.name

    def link(self, mount):
        mount.link("down")
        time.sleep(self.a_while())
        mount.link("up")
        return mount.name

    def server(self, _):
        self.rig.nodes[0].kill()
        time.sleep(self.chance.choice((0, self.chance.random())))
        self.rig.nodes[0].start()

    def handover(self, _):
        said, succeeded = self.rig.primary().ask("failover")
        self.rig.await_all_in_sync()
        return said.strip() if succeeded else f"refused: {said}"

    def promote(self, gone):
        """One of the others has everything, since each change is with two of three."""
        others = [node for node in self.rig.nodes if node is not gone]
        if self.rig.watched:
            await_for(lambda: self.rig.serving(others), "the sentinels do not fail over")
            return
        self.chance.shuffle(others)
        said = []

        def succeeds(node):
            text, succeeded = node.ask("promote")
            said.append(f"{node.address}: {text}")
            return succeeded

        await_for(lambda: any(map(succeeds, others)), lambda: "nobody can be promoted:\n" + "".join(said[-4:]))

    def primary(self, _):
        self.replace(self.rig.primary())

    def replace(self, primary):
        primary.kill()
        self.promote(primary)
        time.sleep(self.chance.choice((0, self.chance.random())))
        primary.start()
        self.rig.await_all_in_sync()

    def pause(self, _):
        primary = self.rig.primary()
        primary.process.send_signal(signal.SIGSTOP)
        self.promote(primary)
        time.sleep(self.chance.choice((0, self.chance.random())))
        primary.process.send_signal(signal.SIGCONT)
        self.rig.await_all_in_sync()

    def replica(self, _):
        primary = self.rig.primary()
        replica = self.chance.choice([node for node in self.rig.nodes if node is not primary])
        replica.kill()
        time.sleep(self.chance.choice((0, self.chance.random())))
        replica.start()
        self.rig.await_all_in_sync()

    def mount(self, mount):
        with mount.at_rest():
            mount.kill()
            mount.start()
        return mount.name

    def host(self, mount):
        primary = self.rig.primary()
        with mount.at_rest():
            primary.process.send_signal(signal.SIGSTOP)  # it is not to notice the mount's end
            mount.kill()
            self.replace(primary)
            mount.start()
        return mount.name

    def frozen(self, mount):
        """The programs of that host go on before its daemon does, and read what their kernel has cached."""
        primary = self.rig.primary()
        with mount.at_rest():
            mount.process.send_signal(signal.SIGSTOP)
            self.replace(primary)
        time.sleep(self.a_while())
        mount.process.send_signal(signal.SIGCONT)
        return mount.name
