"""Types the commands of the header of kubernetes.yaml, and checks what becomes of the cluster.

`run` starts this program in private namespaces, with the arguments PROGRAM DEPLOY WORK.
"""

import base64
import itertools
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from container import Container, Image, Network
from control_plane import ControlPlane, Failure, Object, wait_for
from kubelet import Kubelet, is_ready

PODS = ["raft-kv-0", "raft-kv-1", "raft-kv-2"]
# The text between two items of `args` in the manifest.
NEXT_ARGUMENT = "\n            - "


def require(condition: object, expected: str) -> None:
    if not condition:
        raise Failure(f"expected {expected}")


class Shell:
    """Commands that run in the background, while the kubelet works."""

    def __init__(self, commands: str, folder: Path, environment: dict[str, str]) -> None:
        print(re.sub(r"^(?=\S)", "$ ", commands.strip(), flags=re.MULTILINE))
        with tempfile.NamedTemporaryFile(dir=folder, suffix=".out", delete=False) as output:
            self.output = Path(output.name)
            self.process = subprocess.Popen(
                ["bash", "-e", "-o", "pipefail", "-c", commands],
                cwd=folder,
                env=environment,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def has_printed(self, text: str) -> bool:
        return text in self.output.read_text()

    def has_succeeded(self) -> bool:
        code = self.process.poll()
        require(not code, f"exit code 0, found {code}: {self.output.read_text()}")
        return code == 0

    def interrupt(self) -> None:
        require(self.process.poll() is None, f"a command that waits: {self.output.read_text()}")
        os.killpg(self.process.pid, signal.SIGTERM)
        self.process.wait()


class Cluster:
    """A namespace that enforces restricted pod security, and its user's copy of the files."""

    def __init__(self, kubelet: Kubelet, network: Network, deploy: Path, work: Path) -> None:
        self.kubelet = kubelet
        self.api = kubelet.api
        self.namespace = network.value
        self.path = f"/api/v1/namespaces/{self.namespace}"
        self.folder = work / self.namespace
        self.manifest = self.folder / "kubernetes.yaml"
        shutil.copytree(deploy, self.folder)
        labels = {
            f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")
        }
        metadata = {"name": self.namespace, "labels": labels}
        self.api.request("POST", "/api/v1/namespaces", {"metadata": metadata})

    def header(self, text: str) -> str:
        """Returns the first block of commands in the header that contains a text."""
        blocks: list[str] = re.findall(r"(?:^#   .*\n)+", self.manifest.read_text(), re.MULTILINE)
        for block in blocks:
            if text in block:
                return re.sub(r"^#   ", "", block, flags=re.MULTILINE)
        raise Failure(f"expected commands with `{text}` in the header of the manifest")

    def edit(self, old: str, new: str) -> None:
        text = self.manifest.read_text()
        require(old in text, f"`{old}` in the manifest")
        self.manifest.write_text(text.replace(old, new))

    def start(self, commands: str) -> Shell:
        return Shell(commands, self.folder, self.api.environment(self.namespace))

    def finish(self, shell: Shell) -> None:
        self.wait_for("the commands end", shell.has_succeeded)
        require(not shell.has_printed("Warning"), f"no warning, found {shell.output.read_text()}")

    def type(self, commands: str) -> None:
        self.finish(self.start(commands))

    def wait_for(self, what: str, condition: Callable[[], object]) -> None:
        def holds_after_sync() -> object:
            self.kubelet.sync()
            return condition()

        wait_for(f"{what}, in the namespace {self.namespace}", holds_after_sync)

    def wait_until_ready(self, count: int = 3) -> None:
        self.wait_for(f"{count} pods are ready", lambda: len(self.ready()) == count)

    def pods(self) -> dict[str, Object]:
        return {pod["metadata"]["name"]: pod for pod in self.api.items(f"{self.path}/pods")}

    def uids(self) -> dict[str, str]:
        """Returns the uids of the pods that are not being deleted."""
        return {
            name: pod["metadata"]["uid"]
            for name, pod in self.pods().items()
            if "deletionTimestamp" not in pod["metadata"]
        }

    def ready(self) -> list[str]:
        return [name for name, pod in self.pods().items() if is_ready(pod)]

    def container(self, name: str) -> Container:
        return self.kubelet.containers[self.uids()[name]]

    def password(self) -> str:
        """Returns the password as a client pod gets it in a variable: with any line end."""
        secret = self.api.request("GET", f"{self.path}/secrets/raft-kv-clients")
        return base64.b64decode(secret["data"]["password"]).decode()

    def as_client(self, *command: str | Path) -> str:
        environment = {"PATH": os.defpath, "REDISCLI_AUTH": self.password()}
        ran = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        return (ran.stdout + ran.stderr).strip()

    def redis(self, name: str, *words: str) -> str:
        return self.as_client("redis-cli", "-h", self.container(name).addresses[0], *words)

    def voters(self) -> set[str]:
        """Returns the addresses of the voters."""
        address = self.container(PODS[0]).addresses[0]
        host = f"[{address}]" if ":" in address else address
        program = self.kubelet.image.programs / "raft-kv"
        members = self.as_client(program, "members", "--to", f"{host}:6379")
        return set(re.findall(r" voter .*?(\S+:7101)", members))

    def wait_for_data(self) -> None:
        def all_have_it() -> bool:
            return all(self.redis(name, "get", "order") == self.namespace for name in self.pods())

        self.wait_for("all pods have the data", all_have_it)


def pods_form_a_cluster(cluster: Cluster) -> None:
    cluster.type(cluster.header("kubectl apply"))
    cluster.wait_for("the pods exist", lambda: len(cluster.pods()) == 3)
    for pod in cluster.pods().values():
        require(cluster.kubelet.has_image(pod), "the image of the Containerfile, without a pull")
        limits = pod["spec"]["containers"][0]["resources"].get("limits", {})
        require("memory" in limits, "a memory limit")
    cluster.wait_until_ready()
    write = ["set", "order", cluster.namespace]
    cluster.wait_for("a write succeeds", lambda: cluster.redis(PODS[0], *write) == "OK")
    cluster.wait_for_data()


def each_address_serves_probes_and_needs_the_password(cluster: Cluster) -> None:
    container = cluster.container(PODS[0])
    for address in container.addresses:
        require(container.passes("livenessProbe", address), f"a live pod at {address}")
        command = ["redis-cli", "-h", address, "get", "order"]
        reply = subprocess.check_output(command, env={"PATH": os.defpath}, text=True)
        require(reply.startswith("NOAUTH"), f"NOAUTH at {address}, found {reply}")


def scripts_run(cluster: Cluster) -> None:
    script = ["eval", "return redis.call('get', KEYS[1])", "1", "order"]
    cluster.wait_for("a script runs", lambda: cluster.redis(PODS[0], *script) == cluster.namespace)


def a_change_deletes_no_pod_while_another_is_down(cluster: Cluster) -> None:
    before = cluster.uids()
    cluster.kubelet.crash(cluster.pods()[PODS[0]])
    cluster.wait_for("one pod is down", lambda: cluster.ready() == PODS[1:])
    cluster.edit("--replace-lost", f"--replace-lost{NEXT_ARGUMENT}--slow-ms=300")
    cluster.type("kubectl apply -f kubernetes.yaml")
    # The controller deletes pods before it reports the generation.
    cluster.type("kubectl wait statefulset/raft-kv --for 'jsonpath={.status.observedGeneration}=2'")
    require(cluster.uids() == before, "the same pods after the change")
    cluster.kubelet.held.clear()
    cluster.wait_until_ready()


def restarts_wait_for_a_pod_that_fails_meanwhile(cluster: Cluster) -> None:
    before = cluster.uids()
    cluster.kubelet.held.add(PODS[0])
    shell = cluster.start(cluster.header("restart-pods.sh"))
    cluster.wait_for("the first pod is down", lambda: cluster.ready() == PODS[1:])
    cluster.kubelet.crash(cluster.pods()[PODS[2]])
    cluster.wait_for("the last pod is down", lambda: PODS[2] not in cluster.ready())
    cluster.kubelet.held.remove(PODS[0])

    def is_refused_twice() -> bool:
        require(cluster.uids().get(PODS[1]) == before[PODS[1]], "the healthy pod to stay")
        return shell.output.read_text().count(f"{PODS[1]}: Error") >= 2

    # One refusal could come from a budget that has not seen the new first pod yet.
    cluster.wait_for("the budget refuses the eviction", is_refused_twice)
    cluster.kubelet.held.clear()
    cluster.finish(shell)
    for name in PODS:
        require("--slow-ms=300" in cluster.container(name).spec["args"], f"a changed {name}")
    cluster.wait_for_data()


def a_broken_change_stops_at_one_pod_and_is_undone(cluster: Cluster) -> None:
    image = cluster.kubelet.image.name
    before = cluster.uids()
    # The last pod gets the change, so that the repair has to begin out of order.
    cluster.edit(image, f"{image}-missing")
    cluster.type(f"kubectl apply -f kubernetes.yaml\nkubectl delete pod {PODS[2]}")
    cluster.wait_for("the pod is created again", lambda: len(cluster.uids()) == 3)
    shell = cluster.start(cluster.header("restart-pods.sh"))
    cluster.wait_for("the broken pod is evicted", lambda: shell.has_printed(f"{PODS[2]}: evicted"))
    end = time.monotonic() + 3
    cluster.wait_for("the script has had time to go on", lambda: time.monotonic() > end)
    shell.interrupt()
    for name in PODS[:2]:
        require(cluster.uids().get(name) == before[name], f"{name} to stay")
    cluster.edit(f"{image}-missing", image)
    cluster.type(cluster.header("restart-pods.sh"))
    cluster.wait_for_data()


def a_deleted_volume_is_refilled(cluster: Cluster) -> None:
    cluster.type(cluster.header("delete pvc"))
    containers = cluster.kubelet.containers
    cluster.wait_for("the pod has a container", lambda: cluster.uids().get(PODS[0]) in containers)

    def is_refused() -> bool:
        reply = cluster.redis(PODS[0], "set", "order", "refunded")
        require(reply != "OK", "a pod with an empty volume to refuse clients")
        return reply.startswith("NOTMEMBER")

    # The old store has to be silent for five seconds before the leader replaces it.
    cluster.wait_for("the empty pod refuses a write", is_refused)
    cluster.wait_until_ready()
    cluster.wait_for_data()


def the_cluster_grows(cluster: Cluster) -> None:
    peers = [f"{number + 1}=raft-kv-{number}.$(DOMAIN):7101" for number in range(2, 5)]
    cluster.edit(peers[0], ",".join(peers))
    cluster.type(cluster.header("restart-pods.sh"))
    cluster.edit("replicas: 3", "replicas: 5")
    cluster.type("kubectl apply -f kubernetes.yaml")
    cluster.wait_until_ready(5)
    cluster.wait_for("there are five voters", lambda: len(cluster.voters()) == 5)
    cluster.wait_for_data()


def data_stays_private_after_restarts(cluster: Cluster) -> None:
    for name in PODS:
        (folder,) = (cluster.container(name).root / "data").iterdir()
        require(folder.stat().st_mode & 0o077 == 0, f"a private data folder in {name}")


def the_manifest_replaces_a_rolling_update(cluster: Cluster) -> None:
    """Regression: the API server refused the manifest for a cluster of release 0.1.2."""
    path = f"/apis/apps/v1/namespaces/{cluster.namespace}/statefulsets/raft-kv"
    default = {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}
    cluster.api.request("PATCH", path, {"spec": {"updateStrategy": default}})
    cluster.type("kubectl apply -f kubernetes.yaml")
    strategy = cluster.api.request("GET", path)["spec"]["updateStrategy"]
    require(strategy == {"type": "OnDelete"}, f"the strategy OnDelete, found {strategy}")


def the_secret_changes_in_three_rounds(cluster: Cluster) -> None:
    added = {"stringData": {"next": secrets.token_hex(32)}}
    cluster.api.request("PATCH", f"{cluster.path}/secrets/raft-kv-peers", added)
    old = "--secret-file=/etc/raft-kv/secret"
    new = "--secret-file=/etc/raft-kv/next"
    both = [new, "--old-secret-file=/etc/raft-kv/secret"]
    rounds = [[old], [*both, "--secret-round=accept"], [*both, "--secret-round=dial"], [new]]
    for before, after in itertools.pairwise(rounds):
        cluster.edit(NEXT_ARGUMENT.join(before), NEXT_ARGUMENT.join(after))
        cluster.type(cluster.header("restart-pods.sh"))
    cluster.wait_for_data()


def a_pod_with_another_secret_is_refused(cluster: Cluster) -> None:
    create_secret = cluster.header("kubectl apply").splitlines()[0]
    cluster.type(f"kubectl delete secret raft-kv-peers\n{create_secret}")
    cluster.type(f"kubectl delete pod {PODS[0]}")
    log = cluster.container(PODS[1]).log
    cluster.wait_for("a peer refuses the pod", lambda: "different secrets" in log.read_text())
    require(PODS[0] not in cluster.ready(), "the pod to be unready")


def check(cluster: Cluster, *steps: Callable[[Cluster], None]) -> None:
    for step in steps:
        print(f"== {cluster.namespace}: {step.__name__.replace('_', ' ')}")
        step(cluster)


def check_all(program: Path, deploy: Path, work: Path) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    image = Image.build(deploy, program, work / "image")
    kubelet = Kubelet(ControlPlane(work / "control-plane"), image, work / "pods")
    known_voters: set[str] = set()
    for network in Network:
        cluster = Cluster(kubelet, network, deploy, work)
        check(cluster, pods_form_a_cluster, each_address_serves_probes_and_needs_the_password)
        voters = cluster.voters()
        require(len(voters) == 3, f"three voters, found {voters}")
        require(voters.isdisjoint(known_voters), f"other peers in each namespace, found {voters}")
        known_voters |= voters
        if network is Network.DUAL_STACK:
            check(
                cluster,
                scripts_run,
                a_change_deletes_no_pod_while_another_is_down,
                restarts_wait_for_a_pod_that_fails_meanwhile,
                a_broken_change_stops_at_one_pod_and_is_undone,
                a_deleted_volume_is_refilled,
                the_cluster_grows,
                data_stays_private_after_restarts,
                a_pod_with_another_secret_is_refused,
            )
        if network is Network.IPV6_DISABLED:
            check(cluster, the_manifest_replaces_a_rolling_update)
        if network is Network.IPV6_ONLY:
            check(cluster, the_secret_changes_in_three_rounds)
        cluster.type("kubectl scale statefulset/raft-kv --replicas 0")
        cluster.wait_for("all pods have stopped", lambda: not kubelet.containers)


def main() -> None:
    program, deploy, work = map(Path, sys.argv[1:])
    # The users of pods must be able to read the image.
    os.umask(0o022)
    try:
        check_all(program, deploy, work)
    except Failure as failure:
        logs = sorted(work.glob("pods/*/log"), key=lambda log: log.stat().st_mtime)[-3:]
        for log in logs or work.glob("control-plane/*.log"):
            print(f"-- {log.relative_to(work)}", *log.read_text().splitlines()[-8:], sep="\n")
        sys.exit(str(failure))
    print("the manifest works as described")


if __name__ == "__main__":
    main()
