"""Starts etcd, the API server and the controller manager of Kubernetes on loopback."""

import json
import os
import secrets
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

Object = dict[str, Any]

SERVER = "https://127.0.0.1:6443"
CONTROLLERS = "statefulset,disruption,endpointslice,pvc-protection,serviceaccount"
WAIT_SECONDS_MAX = 90


class Failure(Exception):
    """A check has failed."""


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"never happened: {what}")
        time.sleep(0.2)


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


class ControlPlane:
    """The processes end with the PID namespace of the caller."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder = folder
        self.token = secrets.token_hex()
        self.certificate = folder / "certificates/apiserver.crt"
        (folder / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        run("openssl", "genrsa", "-out", folder / "key", "2048")
        self.start("etcd --unsafe-no-fsync")
        self.start(
            "kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1"
            " --advertise-address 127.0.0.1 --endpoint-reconciler-type none"
            " --cert-dir certificates --token-auth-file tokens --service-account-key-file key"
            " --service-account-signing-key-file key --service-account-issuer https://localhost"
            " --service-cluster-ip-range 10.96.0.0/24,fd00:96::/112"
        )
        wait_for("the API server is ready", self.is_ready)
        self.start(
            f"kube-controller-manager --kubeconfig {self.kubeconfig('default')}"
            f" --controllers {CONTROLLERS} --leader-elect=false --secure-port 0"
        )

    def kubeconfig(self, namespace: str) -> Path:
        """Writes the settings of a user who works in this namespace."""
        cluster = {"server": SERVER, "certificate-authority": str(self.certificate)}
        context = {"cluster": "test", "user": "admin", "namespace": namespace}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": context}],
            "current-context": "test",
        }
        path = self.folder / f"{namespace}.kubeconfig"
        path.write_text(json.dumps(config))
        return path

    def environment(self, namespace: str) -> dict[str, str]:
        """Returns the environment for `kubectl`, without the caller's settings and proxies."""
        return {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "KUBECONFIG": str(self.kubeconfig(namespace)),
        }

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(SERVER + path, data, headers, method=method)
        context = ssl.create_default_context(cafile=self.certificate)
        tls = urllib.request.HTTPSHandler(context=context)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
        with opener.open(request, timeout=30) as response:
            reply: Object = json.load(response)
            return reply

    def items(self, path: str) -> list[Object]:
        items: list[Object] = self.request("GET", path)["items"]
        return items

    def start(self, command: str) -> None:
        words = command.split()
        environment = {"PATH": os.environ["PATH"]}
        with (self.folder / f"{words[0]}.log").open("w") as log:
            subprocess.Popen(words, cwd=self.folder, env=environment, stdout=log, stderr=log)

    def is_ready(self) -> bool:
        command = ["kubectl", "get", "--raw", "/readyz"]
        environment = self.environment("default")
        ran = subprocess.run(command, env=environment, capture_output=True, check=False)
        return ran.returncode == 0
