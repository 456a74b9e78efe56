"""Clusters of three processes of `raft-threaded/benches/driven_host.rs`. Groups are numbered from 0, and hosts from 1.

Read `View` first: it defines when a group has a leader.
"""

import struct
import tempfile
import time
from pathlib import Path

from harness import HOST, PATIENCE_SECONDS, Error, Server, kill_group, require, wait_until

IDS = (1, 2, 3)
# The number of elections at a time while a check is prepared. Released versions may not recover from thousands.
PORTION = 256
# A group, its term and its leader.
REPLICA = struct.Struct("<QQQ")


class View:
    """The replicas of some hosts. A group has a leader if they all name the same one of these hosts, in the same term."""

    def __init__(self, nodes):
        self._replies = {node_id: node.call("LEADERS") for node_id, node in nodes.items()}
        self.time = time.monotonic()

    def __eq__(self, other):
        return self._replies == other._replies

    def leaders(self):
        """Returns the leader of each group that has one."""
        agreed = set.intersection(*(set(REPLICA.iter_unpack(reply)) for reply in set(self._replies.values())))
        return {group: leader for group, _, leader in agreed if leader in self._replies}

    def has_leaders(self, count):
        """Whether there are so many groups, and all have leaders. It avoids decoding, which takes time from the hosts."""
        first, *others = self._replies.values()
        return all(other == first for other in others) and len(self.leaders()) == count

    def terms(self):
        """Returns the highest term of each group."""
        highest = {}
        for reply in set(self._replies.values()):
            for group, term, _ in REPLICA.iter_unpack(reply):
                highest[group] = max(term, highest.get(group, 0))
        return highest

    def terms_since(self, before):
        """Returns the number of terms that the groups have begun since an earlier result of `terms`."""
        return sum(term - before.get(group, term) for group, term in self.terms().items())


class Hosts:
    """Three hosts, at first without groups. `nodes` has those that were not killed, by their ids."""

    def __init__(self, sandbox, program, groups, *, flags=(), confine=None):
        """`confine` is as for `Cluster`."""
        self.groups = groups
        self.nodes = {}
        self._sandbox = sandbox
        self._ports = {node_id: sandbox.port() for node_id in IDS}
        self._commands = {}
        peers = ",".join(f"{HOST}:{sandbox.port()}" for _ in IDS)
        for node_id, port in self._ports.items():
            disk = Path(tempfile.mkdtemp(prefix="host-", dir=sandbox.folder))
            prefix = confine(disk) if confine else []
            self._commands[node_id] = [*prefix, program, node_id, disk / "data", f"{HOST}:{port}", peers, *flags]
        self.start(*IDS)
        wait_until(lambda: all(node.info("links") == "2" for node in self.nodes.values()), "the hosts are linked")

    def start(self, *ids):
        """Starts hosts at the same time, and waits until they accept clients."""
        for node_id in ids:
            port = self._ports[node_id]
            self.nodes[node_id] = Server(self._sandbox.start(f"host-{node_id}-{port}", self._commands[node_id]), port)
        wait_until(lambda: all(map(accepts, self.nodes.values())), "the hosts accept clients")

    def kill(self, *ids):
        """Ends hosts as `kill -9` does."""
        for node_id in ids:
            self.nodes[node_id].require_running()
            kill_group(self.nodes.pop(node_id).process)

    def view(self):
        """Asks all hosts for their replicas."""
        return View(self.nodes)

    def wait_for_leaders(self, count):
        """Returns the first view in which so many groups have leaders."""
        return wait_until(lambda: (view := self.view()).has_leaders(count) and view, f"{count} groups have leaders")

    def create(self, first, end):
        """Creates a range of groups with one call of `create_all`."""
        with self.nodes[1].connect() as connection:
            # The host has a timeout for each group, and its error names the cause.
            connection.socket.settimeout(10 * PATIENCE_SECONDS)
            reply = connection.call("CREATE", first, end)
        require(not isinstance(reply, Error), f"create_all failed: {reply}")

    def create_in_portions(self):
        """Creates all groups, and waits for the leaders of each portion."""
        for first in range(0, self.groups, PORTION):
            end = min(first + PORTION, self.groups)
            self.create(first, end)
            self.wait_for_leaders(end)

    def place_leaders(self, host_of):
        """Moves the leader of each group to the host that the function returns for it."""
        deadline = time.monotonic() + 2 * PATIENCE_SECONDS
        while True:
            leaders = self.wait_for_leaders(self.groups).leaders()
            misplaced = [group for group, leader in leaders.items() if leader != host_of(group)]
            if not misplaced:
                return
            require(time.monotonic() < deadline, f"the leaders of {len(misplaced)} groups could not be moved")
            for node_id, node in self.nodes.items():
                # The next turn repeats campaigns that fail.
                node.call("CAMPAIGN", *[group for group in misplaced if host_of(group) == node_id][:PORTION])

    def require_writes(self):
        """Fails unless a sample of the groups executes a write."""
        with next(iter(self.nodes.values())).connect() as connection:
            for group in range(0, self.groups, max(1, self.groups // 50)):
                connection.expect(b"", "SET", group, "x")


def accepts(node):
    """Whether a host accepts connections."""
    node.require_running()
    try:
        with node.connect():
            return True
    except ConnectionRefusedError:
        return False
