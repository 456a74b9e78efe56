"""Runs the container of a pod: its real command line, user, mounts and network.

The image is this machine's /usr with the files that the Containerfile copies. Memory limits and
seccomp profiles are not applied.
"""

import enum
import http.client
import json
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from control_plane import Failure, Object, run

BRIDGE = "pods"
PATH = "/usr/local/bin:/usr/sbin:/usr/bin"


class Network(enum.Enum):
    DUAL_STACK = "dual-stack"
    IPV6_ONLY = "ipv6-only"
    IPV6_DISABLED = "ipv6-disabled"
    # IPv4 addresses, where sockets on [::] do not accept IPv4.
    BINDV6ONLY = "bindv6only"


@dataclass
class Image:
    name: str
    user: int
    group: int
    entrypoint: list[str]
    # The content of /usr/local/bin.
    programs: Path

    @staticmethod
    def build(deploy: Path, program: Path, folder: Path) -> "Image":
        text = (deploy / "Containerfile").read_text()
        folder.mkdir()
        copies = re.findall(r"^COPY .*?(\S+) /usr/local/bin/(\S+)$", text, re.MULTILINE)
        for source, name in copies:
            is_built = source.endswith("/raft-kv")
            shutil.copy(program if is_built else deploy / Path(source).name, folder / name)
            (folder / name).chmod(0o755)
        users = re.findall(r"^USER (\d+):(\d+)$", text, re.MULTILINE)
        user, group = users[-1] if users else (0, 0)
        return Image(
            name=re.findall(r"podman build .* -t (\S+)", text)[0],
            user=int(user),
            group=int(group),
            entrypoint=json.loads(re.findall(r"^ENTRYPOINT (.*)$", text, re.MULTILINE)[0]),
            programs=folder,
        )


def create_bridge() -> None:
    # `ip netns` keeps its names in /run, which must be private as well.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", "10.244.0.1/24", "dev", BRIDGE)
    run("ip", "address", "add", "fd00:244::1/64", "dev", BRIDGE, "nodad")


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces each $(NAME). As in Kubernetes, an unknown name stays."""
    return re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), text)


def variables_of(pod: Object) -> dict[str, str]:
    variables: dict[str, str] = {}
    for variable in pod["spec"]["containers"][0].get("env", []):
        if "valueFrom" in variable:
            part, field = variable["valueFrom"]["fieldRef"]["fieldPath"].split(".")
            variables[variable["name"]] = pod[part][field]
        else:
            variables[variable["name"]] = expand(variable["value"], variables)
    return variables


class Container:
    """Each pod has a new `number`, and so new addresses."""

    def __init__(self, pod: Object, image: Image, folder: Path, number: int) -> None:
        self.pod = pod
        self.spec: Object = pod["spec"]["containers"][0]
        self.security: Object = pod["spec"]["securityContext"] | self.spec["securityContext"]
        self.image = image
        self.number = number
        self.network_namespace = f"pod{number}"
        self.addresses: list[str] = []
        self.files = folder / "files"
        self.root = folder / "root"
        self.log = folder / "log"
        self.process: subprocess.Popen[bytes] | None = None

    def connect(self, network: Network) -> None:
        name = self.network_namespace
        inside = ["ip", "netns", "exec", name]
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", name, "master", BRIDGE, "up")
        if network is Network.IPV6_DISABLED:
            run(*inside, "sh", "-c", "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6")
        if network is Network.BINDV6ONLY:
            run(*inside, "sh", "-c", "echo 1 >/proc/sys/net/ipv6/bindv6only")
        if network is not Network.IPV6_ONLY:
            self.addresses.append(f"10.244.0.{self.number}")
            run(*inside, "ip", "address", "add", f"{self.addresses[-1]}/24", "dev", "eth0")
        if network in (Network.DUAL_STACK, Network.IPV6_ONLY):
            self.addresses.append(f"fd00:244::{self.number}")
            run(*inside, "ip", "address", "add", f"{self.addresses[-1]}/64", "dev", "eth0", "nodad")
        run(*inside, "ip", "link", "set", "lo", "up")
        run(*inside, "ip", "link", "set", "eth0", "up")

    def mount(self, volumes: dict[str, Path]) -> None:
        # The path in the container, its source, and whether it is read-only.
        mounts = [
            ("usr", Path("/usr"), True),
            ("usr/local/bin", self.image.programs, True),
            ("dev", Path("/dev"), False),
            ("proc", Path("/proc"), False),
        ]
        for mount in self.spec["volumeMounts"]:
            path = mount["mountPath"].lstrip("/")
            mounts.append((path, volumes[mount["name"]], mount.get("readOnly", False)))
        for path in ["etc", *(path for path, _, _ in mounts)]:
            (self.files / path).mkdir(parents=True, exist_ok=True)
        for name in ("bin", "sbin", "lib", "lib64"):
            (self.files / name).symlink_to(f"usr/{name}")
        (self.files / "etc/nsswitch.conf").write_text("hosts: files\n")
        self.root.mkdir()
        root = ("", self.files, self.security.get("readOnlyRootFilesystem", False))
        for path, source, is_read_only in [root, *mounts]:
            options = "bind,ro" if is_read_only else "bind"
            run("mount", "-o", options, source, self.root / path)

    def set_hosts(self, text: str) -> None:
        new = self.files / "etc/hosts.new"
        new.write_text(text)
        new.replace(self.files / "etc/hosts")

    def start(self) -> None:
        user = self.security.get("runAsUser", self.image.user)
        group = self.security.get("runAsGroup", self.image.group)
        if user == 0 and self.security.get("runAsNonRoot"):
            raise Failure("the pod has runAsNonRoot, and its image runs as root")
        variables = variables_of(self.pod)
        command = [
            *("ip", "netns", "exec", self.network_namespace, "chroot", str(self.root)),
            *("setpriv", f"--reuid={user}", f"--regid={group}", "--no-new-privs"),
            f"--groups={self.security.get('fsGroup', group)}",
            *self.image.entrypoint,
            *(expand(argument, variables) for argument in self.spec["args"]),
        ]
        variables |= {"HOSTNAME": self.pod["spec"]["hostname"], "PATH": PATH}
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=variables, stdout=log, stderr=log)

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def passes(self, probe: str, address: str) -> bool:
        request = self.spec[probe]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.spec["ports"]}
        timeout = self.spec[probe]["timeoutSeconds"]
        connection = http.client.HTTPConnection(address, ports[request["port"]], timeout=timeout)
        try:
            connection.request("GET", request["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def stop(self) -> None:
        if self.process is not None and self.is_running():
            self.process.terminate()
            if code := self.process.wait(self.pod["spec"]["terminationGracePeriodSeconds"]):
                raise Failure(f"expected exit code 0 after SIGTERM, found {code}")
        run("ip", "link", "delete", self.network_namespace)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None
