"""Shared by the checks in this folder: a RESP client, clusters of `raft-kv` with delaying links, and `redis-server`.

Read `Sandbox` first. Every process, folder and port belongs to one, and is released when it closes.
"""

import contextlib
import os
import queue
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import NamedTuple

HOST = "127.0.0.1"
# The tests of the crates use ports below 32000, and those of outgoing connections begin at 32768.
PORTS = range(32000, 32768)
PORTS_PER_SANDBOX = 16
# The limit for anything that must happen eventually. Only a failing check waits for so long.
PATIENCE_SECONDS = 30

# Show progress at once, also in a pipe.
sys.stdout.reconfigure(line_buffering=True)


class Failure(Exception):
    """A check has failed."""


def require(condition, message):
    """Fails with the message unless the condition holds."""
    if not condition:
        raise Failure(message)


def wait_until(probe, description, seconds=PATIENCE_SECONDS):
    """Calls `probe` until it returns a true value, and returns this value."""
    deadline = time.monotonic() + seconds
    while not (result := probe()):
        require(time.monotonic() < deadline, f"waited {seconds} s in vain until {description}")
        time.sleep(0.02)
    return result


def in_background(function, *arguments):
    """Runs a function on a thread that does not delay the exit of the program."""
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def run_checks(checks):
    """Runs each function of the dictionary with a sandbox of its own, and exits with 1 if one has failed."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, exit_on_signal)
    results = [run_check(name, check) for name, check in checks.items()]
    sys.exit(0 if all(results) else 1)


def exit_on_signal(number, _frame):
    """Unwinds the stack, so that sandboxes close. Further signals do not interrupt that."""
    for other in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(other, signal.SIG_IGN)
    sys.exit(128 + number)


def run_check(name, check):
    """Runs one check, prints its outcome, and returns whether it has passed."""
    began = time.monotonic()
    with Sandbox() as sandbox:
        try:
            check(sandbox)
        except (Failure, OSError) as error:
            sandbox.print_logs()
            print(f"FAILED: {name}: {error}")
            return False
    print(f"ok: {name} ({time.monotonic() - began:.1f} s)")
    return True


class Error(str):
    """An error reply."""

    def __repr__(self):
        return "-" + ascii(str(self))[1:-1]

    @property
    def code(self):
        """The first word, by which clients tell errors apart."""
        return self.partition(" ")[0]


class Marked(NamedTuple):
    """A reply of a type that has no counterpart in Python, with the character that marks the type in RESP."""

    mark: str
    value: object


def to_bytes(word):
    """Converts a word of a command."""
    return word if isinstance(word, bytes) else str(word).encode()


def encode(command):
    """Returns the bytes of a command, which is a sequence of words."""
    words = [to_bytes(word) for word in command]
    parts = [b"$%d\r\n%s\r\n" % (len(word), word) for word in words]
    return b"*%d\r\n" % len(words) + b"".join(parts)


class Connection:
    """A client for RESP2 and RESP3. Replies are bytes, str (a status), int, None, list, `Error` or `Marked`."""

    def __init__(self, port):
        self.socket = socket.create_connection((HOST, port), PATIENCE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """Closes the connection."""
        self.input.close()
        self.socket.close()

    def call(self, *words):
        """Sends one command, and returns its reply."""
        return self.pipeline([words])[0]

    def expect(self, expected, *words):
        """Sends one command, and fails unless it has the expected reply."""
        reply = self.call(*words)
        require(reply == expected, f"{words}: expected {expected!r}, found {reply!r:.200}")

    def pipeline(self, commands):
        """Sends all commands at once, and returns their replies."""
        self.send(commands)
        return [self.read() for _ in commands]

    def send(self, commands):
        """Sends commands without waiting for replies."""
        self.socket.sendall(b"".join(map(encode, commands)))

    def read(self):
        """Returns the next reply."""
        line = self.input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        mark = chr(line[0])
        text = line[1:-2].decode("latin-1")
        match mark:
            case "+":
                return text
            case "-":
                return Error(text)
            case ":":
                return int(text)
            case "$":
                return None if text == "-1" else self._read_string(int(text))
            case "*" if text != "-1":
                return self._read_items(int(text))
            case "=":
                return Marked(mark, self._read_string(int(text)))
            case "~":
                return Marked(mark, self._read_items(int(text)))
            case "%":
                return Marked(mark, self._read_items(2 * int(text)))
        return Marked(mark, text)

    def _read_string(self, length):
        return self.input.read(length + 2)[:-2]

    def _read_items(self, count):
        return [self.read() for _ in range(count)]


class Sandbox(contextlib.ExitStack):
    """Owns a temporary folder, a block of ports, and the processes that it starts."""

    def __init__(self):
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="raft-kv-check-")))
        self._ports = iter(())

    def port(self):
        """Returns a free port."""
        while True:
            for port in self._ports:
                with contextlib.suppress(OSError), socket.create_server((HOST, port)):
                    return port
            self._ports = self._reserve_ports()

    def _reserve_ports(self):
        """Reserves a block against other sandboxes, also of other processes, by listening on its first port."""
        for first in PORTS[::PORTS_PER_SANDBOX]:
            with contextlib.suppress(OSError):
                self.enter_context(socket.create_server((HOST, first)))
                return iter(range(first + 1, first + PORTS_PER_SANDBOX))
        raise Failure(f"no free ports in {PORTS}")

    def start(self, name, command):
        """Starts a server. The kernel kills it when the calling thread ends."""
        words = ["setpriv", "--pdeathsig", "KILL", *map(str, command)]
        with open(self.folder / f"{name}.log", "ab") as log:
            process = subprocess.Popen(
                words, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.callback(kill_group, process)
        return process

    def print_logs(self):
        """Prints the last lines that each server has written, apart from routine ones."""
        for path in sorted(self.folder.glob("*.log")):
            lines = path.read_text(errors="replace").splitlines()
            for line in [line for line in lines if " INFO " not in line][-5:]:
                print(f"    {path.stem}: {line:.200}")


def kill_group(process):
    """Kills a server and its children, unless it has been waited for: then its id may belong to another process."""
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def small_disks(sandbox, mebibytes):
    """Returns a function that moves each data folder to a file system with the next of the sizes."""
    sizes = iter(mebibytes)

    def confine(data):
        aside = data.rename(data.with_suffix(".aside"))
        data.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={next(sizes)}m,mode=700", "raft-kv", data], check=True)
        sandbox.callback(subprocess.run, ["umount", "--lazy", data], check=False)
        shutil.copytree(aside, data, dirs_exist_ok=True)
        return []

    return confine


class Server:
    """A running `raft-kv` node, host or `redis-server`."""

    def __init__(self, process, port):
        self.process = process
        self.port = port

    def wait_until_ready(self):
        """Waits until the server executes writes."""
        wait_until(self._executes_writes, f"port {self.port} executes writes")

    def connect(self):
        """Opens a connection."""
        return Connection(self.port)

    def call(self, *words):
        """Sends one command on a connection of its own."""
        with self.connect() as connection:
            return connection.call(*words)

    def info(self, field):
        """Returns a field of `INFO`."""
        lines = self.call("INFO").decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)[field]

    def require_running(self):
        """Fails if the process has ended."""
        require(self.process.poll() is None, f"the server has ended with status {self.process.returncode}")

    def _executes_writes(self):
        self.require_running()
        try:
            return self.call("DEL", "ready") == 0
        except ConnectionRefusedError:
            return False


def start_redis(sandbox):
    """Starts a `redis-server` that stores nothing."""
    port = sandbox.port()
    command = ["redis-server", "--bind", HOST, "--port", port, "--save", "", "--loglevel", "warning"]
    process = sandbox.start("redis", command)
    server = Server(process, port)
    server.wait_until_ready()
    return server


class Link:
    """Forwards connections to a port, and delays the bytes in each direction. Each may have a limited speed."""

    def __init__(self, sandbox, target, delay_seconds, bytes_per_second=None):
        self._bytes_per_second = bytes_per_second
        self.port = sandbox.port()
        self._target = target
        self._delay_seconds = delay_seconds
        self._listener = sandbox.enter_context(socket.create_server((HOST, self.port)))
        sandbox.callback(self._listener.shutdown, socket.SHUT_RDWR)
        in_background(self._accept)

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                in_background(self._serve, near)

    def _serve(self, near):
        with contextlib.suppress(OSError), near, socket.create_connection((HOST, self._target)) as far:
            backward = in_background(self._forward, far, near)
            self._forward(near, far)
            backward.join()

    def _forward(self, source, sink):
        pending = queue.SimpleQueue()
        in_background(self._receive, source, pending)
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for due, data in iter(pending.get, None):
                time.sleep(max(0, due - time.monotonic()))
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

    def _receive(self, source, pending):
        # A slow link passes its bytes in packets, each when those before it are through.
        packet_bytes = 1_500 if self._bytes_per_second else 1 << 16
        sent_at = 0
        with contextlib.suppress(OSError):
            while data := source.recv(packet_bytes):
                sent_at = max(sent_at, time.monotonic())
                if self._bytes_per_second:
                    sent_at += len(data) / self._bytes_per_second
                pending.put((sent_at + self._delay_seconds, data))
        pending.put(None)


class Cluster:
    """Nodes made by `init` and `serve`. `nodes` begins with the leader."""

    def __init__(self, sandbox, program, *, size=3, election_timeout_ms=None, delay_ms=0, flags=(), confine=None):
        """`confine` gets the data folder of each node before its start, and returns the words before its command."""
        self._confine = confine or (lambda _: [])
        self._sandbox = sandbox
        self._program = program
        self._folder = Path(tempfile.mkdtemp(prefix="cluster-", dir=sandbox.folder))
        if election_timeout_ms:
            flags = [*flags, "--election-timeout-ms", election_timeout_ms]
        peer_ports = {node_id: sandbox.port() for node_id in range(1, size + 1)}
        members = [f"{node_id}={HOST}:{self._route(port, delay_ms)}" for node_id, port in peer_ports.items()]
        self._run("init", "--dir", self._folder, *members)
        self.nodes = [self._serve(node_id, port, flags) for node_id, port in peer_ports.items()]
        self._elect()

    @property
    def leader(self):
        """The node that led when the cluster had started."""
        return self.nodes[0]

    @property
    def follower(self):
        """One of the other nodes."""
        return self.nodes[-1]

    def agree(self):
        """Enables all features, which a cluster of an earlier release does not do by itself."""
        self._run("agree", "--to", f"{HOST}:{self.leader.port}")

    def terms(self):
        """Returns the current term of each node."""
        return [int(node.info("raft_term")) for node in self.nodes]

    def _route(self, port, delay_ms):
        """Returns the port at which peers reach a node."""
        return Link(self._sandbox, port, delay_ms / 1000).port if delay_ms else port

    def _run(self, *words):
        result = subprocess.run([self._program, *words], capture_output=True, text=True, check=False)
        require(result.returncode == 0, f"raft-kv {words[0]} failed: {result.stderr}")

    def _serve(self, node_id, peer_port, flags):
        port = self._sandbox.port()
        data = self._folder / f"node-{node_id}"
        command = [*self._confine(data), self._program, "serve", "--data", data, *flags]
        command += ["--peer-addr", f"{HOST}:{peer_port}", "--client-addr", f"{HOST}:{port}"]
        return Server(self._sandbox.start(f"node-{node_id}-{port}", command), port)

    def _elect(self):
        """Gets a leader without waiting for the election timeout, and waits until every node executes writes."""
        if len(self.nodes) > 1:
            wait_until(self._campaign, "the first node is elected")
        for node in self.nodes:
            node.wait_until_ready()
        self.nodes.sort(key=lambda node: node.info("raft_role") != "leader")

    def _campaign(self):
        try:
            return not isinstance(self.nodes[0].call("RAFT.CAMPAIGN"), Error)
        except ConnectionRefusedError:
            self.nodes[0].require_running()
            return False


def program_path(text):
    """Converts the argument that names a program."""
    path = Path(text).resolve()
    if not os.access(path, os.X_OK):
        raise ValueError(text)
    return path
