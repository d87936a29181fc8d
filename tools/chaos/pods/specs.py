"""This module reads the containers of the Compose file and the manifests, so that no trial repeats their settings."""

import re
from typing import Final

import yaml

from chaos.pods.containers import Spec
from chaos.pods.image import DEPLOY, Image

_NAMESPACE: Final = "shop"
_OF_A_SERVICE: Final = {"CAUSALCAST_PORT": "tcp://10.77.0.250:6379", "CAUSALCAST_SERVICE_HOST": "10.77.0.250"}
"""Kubernetes would give every pod these if its namespace had a Service `causalcast`."""


def services(image: Image) -> list[Spec]:
    """Return the containers of the Compose file."""
    found = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    return [Spec(name, [name], image.entrypoint + each["command"], each["environment"]) for name, each in found.items()]


def pods(image: Image, manifest: str, stateful_set: str, replicas: int = 0) -> list[Spec]:
    """Return the pods of a StatefulSet, by default as many as the manifest asks for."""
    objects = yaml.safe_load_all((DEPLOY / manifest).read_text())
    (spec,) = (x["spec"] for x in objects if (x["kind"], x["metadata"]["name"]) == ("StatefulSet", stateful_set))
    pod = spec["template"]["spec"]
    (container,) = pod["containers"]
    (secret_mode,) = (each["secret"]["defaultMode"] for each in pod["volumes"] if "secret" in each)

    def numbered(number: int) -> Spec:
        name = f"{stateful_set}-{number}"
        fields = {"metadata.name": name, "metadata.namespace": _NAMESPACE}
        variables = _OF_A_SERVICE | {
            each["name"]: each["value"] if "value" in each else fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            for each in container["env"]
        }
        arguments = [re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], each) for each in container["args"]]
        host_name = f"{name}.{spec['serviceName']}"
        line = container.get("command", image.entrypoint) + arguments
        group = pod["securityContext"]["fsGroup"]
        return Spec(name, [host_name, f"{host_name}.{_NAMESPACE}.svc"], line, variables, group, secret_mode)

    return [numbered(number) for number in range(replicas or spec["replicas"])]
