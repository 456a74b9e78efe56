"""Stands in for the kubelet, the scheduler, the volume provisioner and DNS.

It has no thread of its own: pods start, stop and change their readiness only during `sync`.
"""

import base64
import itertools
import os
import stat
import urllib.error
from pathlib import Path

from container import Container, Image, Network, create_bridge
from control_plane import ControlPlane, Failure, Object

MACHINE = "machine"
# The domains that the resolver of a pod appends to a name.
SEARCH_LIST = ["{namespace}.svc.cluster.local", "svc.cluster.local", "cluster.local"]


def path_of(pod: Object) -> str:
    return f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"


def is_ready(pod: Object) -> bool:
    conditions = pod["status"].get("conditions", [])
    return any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)


def give_to_group(folder: Path, group: int, permissions: int) -> None:
    """Applies `fsGroup` to a volume."""
    for path in [folder, *folder.rglob("*")]:
        added = permissions | (stat.S_ISGID | 0o110 if path.is_dir() else 0)
        os.chown(path, -1, group)
        path.chmod(path.stat().st_mode | added)


class Kubelet:
    def __init__(self, api: ControlPlane, image: Image, folder: Path) -> None:
        folder.mkdir()
        self.api = api
        self.image = image
        self.folder = folder
        self.numbers = itertools.count(2)
        # By the uid of the pod.
        self.containers: dict[str, Container] = {}
        # The names of pods whose containers must not start.
        self.held: set[str] = set()
        create_bridge()
        api.request("POST", "/api/v1/nodes", {"metadata": {"name": MACHINE}})

    def sync(self) -> None:
        for pod in self.api.items("/api/v1/pods"):
            try:
                self.sync_pod(pod)
            except urllib.error.HTTPError as error:
                # The next round sees an object that is missing or has changed meanwhile.
                if error.code not in (404, 409):
                    raise
        self.publish_names()

    def crash(self, pod: Object) -> None:
        """Kills the container, and holds it."""
        self.held.add(pod["metadata"]["name"])
        self.containers[pod["metadata"]["uid"]].kill()

    def sync_pod(self, pod: Object) -> None:
        uid = pod["metadata"]["uid"]
        if "deletionTimestamp" in pod["metadata"]:
            if uid in self.containers:
                self.containers.pop(uid).stop()
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
            self.api.request("DELETE", path_of(pod), options)
        elif "nodeName" not in pod["spec"]:
            claims = self.claims_of(pod).values()
            if not any("deletionTimestamp" in claim["metadata"] for claim in claims):
                name = pod["metadata"]["name"]
                binding = {"metadata": {"name": name}, "target": {"name": MACHINE}}
                self.api.request("POST", f"{path_of(pod)}/binding", binding)
        elif uid in self.containers:
            self.supervise(pod, self.containers[uid])
        elif self.has_image(pod):
            self.containers[uid] = self.create(pod)

    def has_image(self, pod: Object) -> bool:
        """There is no registry, so a pod that needs one stays pending."""
        spec = pod["spec"]["containers"][0]
        return bool(spec["image"] == self.image.name and spec["imagePullPolicy"] != "Always")

    def create(self, pod: Object) -> Container:
        metadata = pod["metadata"]
        number = next(self.numbers)
        folder = self.folder / f"{number}-{metadata['namespace']}-{metadata['name']}"
        volumes = {name: self.provision(pod, claim) for name, claim in self.claims_of(pod).items()}
        for volume in pod["spec"]["volumes"]:
            if "projected" in volume:
                volumes[volume["name"]] = folder / volume["name"]
                self.project(pod, volume["projected"], folder / volume["name"])
        container = Container(pod, self.image, folder, number)
        # Each namespace is named after the network of its pods.
        container.connect(Network(metadata["namespace"]))
        container.mount(volumes)
        return container

    def supervise(self, pod: Object, container: Container) -> None:
        name = pod["metadata"]["name"]
        if container.process is None and name not in self.held:
            container.start()
        if container.process is not None and not container.is_running():
            raise Failure(f"{name} has exited with {container.process.returncode}")
        address = container.addresses[0]
        passes = container.is_running() and container.passes("readinessProbe", address)
        if passes != is_ready(pod) or "podIP" not in pod["status"]:
            status = {
                "phase": "Running",
                "podIP": address,
                "podIPs": [{"ip": address} for address in container.addresses],
                "conditions": [{"type": "Ready", "status": str(passes)}],
            }
            patch = {"metadata": {"uid": pod["metadata"]["uid"]}, "status": status}
            self.api.request("PATCH", f"{path_of(pod)}/status", patch)

    def claims_of(self, pod: Object) -> dict[str, Object]:
        """Returns the claims of a pod by the names of their volumes."""
        path = f"/api/v1/namespaces/{pod['metadata']['namespace']}/persistentvolumeclaims"
        return {
            volume["name"]: self.api.request("GET", f"{path}/{claim['claimName']}")
            for volume in pod["spec"]["volumes"]
            if (claim := volume.get("persistentVolumeClaim"))
        }

    def provision(self, pod: Object, claim: Object) -> Path:
        """Returns the volume of a claim. Like a new file system, it first belongs to root."""
        folder = self.folder / f"volume-{claim['metadata']['uid']}"
        folder.mkdir(exist_ok=True)
        security = pod["spec"]["securityContext"]
        if "fsGroup" in security:
            is_given = folder.stat().st_gid == security["fsGroup"]
            if not is_given or security.get("fsGroupChangePolicy") != "OnRootMismatch":
                give_to_group(folder, security["fsGroup"], 0o660)
        return folder

    def project(self, pod: Object, volume: Object, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        path = f"/api/v1/namespaces/{pod['metadata']['namespace']}/secrets"
        for source in volume["sources"]:
            secret = self.api.request("GET", f"{path}/{source['secret']['name']}")
            for name, value in secret["data"].items():
                (folder / name).write_bytes(base64.b64decode(value))
                (folder / name).chmod(volume["defaultMode"])
        if "fsGroup" in pod["spec"]["securityContext"]:
            give_to_group(folder, pod["spec"]["securityContext"]["fsGroup"], 0o440)

    def publish_names(self) -> None:
        """Gives each container the records that DNS derives from the endpoints of services."""
        records = []
        for part in self.api.items("/apis/discovery.k8s.io/v1/endpointslices"):
            service = part["metadata"]["labels"]["kubernetes.io/service-name"]
            domain = f"{service}.{part['metadata']['namespace']}.svc.cluster.local"
            for endpoint in part["endpoints"] or []:
                if "hostname" in endpoint and endpoint["conditions"]["ready"]:
                    records.append((endpoint["addresses"][0], f"{endpoint['hostname']}.{domain}"))
        for container in self.containers.values():
            namespace = container.pod["metadata"]["namespace"]
            suffixes = ["", *(f".{domain.format(namespace=namespace)}" for domain in SEARCH_LIST)]
            lines = [
                f"{address} {name.removesuffix(suffix)}\n"
                for address, name in records
                for suffix in suffixes
                if name.endswith(suffix)
            ]
            container.set_hosts("".join(lines))
