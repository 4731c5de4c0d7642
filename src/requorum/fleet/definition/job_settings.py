"""Read the ``kubernetes`` section of a fleet file.

No error quotes a value, which may be a credential that was pasted in place of a Secret's name.
"""

import re
from dataclasses import fields, replace

from requorum.errors import UsageError
from requorum.fleet.model import JobSettings
from requorum.inventory.fields import Field

_DNS_LABEL = r"[a-z0-9](?:[a-z0-9-]*[a-z0-9])?"
_DNS_NAME = rf"{_DNS_LABEL}(?:\.{_DNS_LABEL})*"
_LABEL = r"[A-Za-z0-9](?:[A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?"
_NUMBER = r"(?:[0-9]{1,15}(?:\.[0-9]{1,9})?|\.[0-9]{1,9})"
_SECRET = rf"(?=.{{,253}}$){_DNS_NAME}", "the name of a Secret, in lowercase letters, digits, hyphens and periods"
# Kubernetes reads 256 as bytes and 256m as thousandths of a byte.
_SIZE = rf"{_NUMBER}(?:[KMGT]i|[kMGT])|[0-9]{{7,15}}", "a quantity such as 256Mi or 1Gi"
_FORMATS = {
    "namespace": (rf"(?=.{{,63}}$){_DNS_LABEL}", "up to 63 lowercase letters, digits and hyphens"),
    "image": (r"(?!.*://)[A-Za-z0-9\[][\]A-Za-z0-9_.:/@-]{,500}", "an image such as registry.example.com/requorum:TAG"),
    "image_pull_secret": _SECRET,
    "ssh_secret": _SECRET,
    "env_secret": _SECRET,
    "files_secret": _SECRET,
    "cpu": (rf"{_NUMBER}m?", "a quantity such as 100m or 2"),
    "memory": _SIZE,
    "storage": _SIZE,
}


def parse(section: Field) -> JobSettings:
    """Return the settings, with defaults for those that are unset. Raises Invalid for a bad value."""
    section.allow(*(field.name for field in fields(JobSettings)))
    return JobSettings(
        context=section["context"].name(),
        host_network=section["host_network"].boolean(),
        assigned_user=section["assigned_user"].boolean(),
        node_selector=_node_selector(section["node_selector"]),
        **{key: _matching(section[key], *rule) for key, rule in _FORMATS.items() if not section[key].unset},
    )


def override(settings: JobSettings, *, namespace: str, image: str) -> JobSettings:
    """Apply the command-line options that are not empty. Raises UsageError for a bad value."""
    for key, value in (("namespace", namespace), ("image", image)):
        pattern, expected = _FORMATS[key]
        if value and not re.fullmatch(pattern, value):
            raise UsageError(f"invalid --{key}: expected {expected}")
    return replace(settings, namespace=namespace or settings.namespace, image=image or settings.image)


def _matching(field: Field, pattern: str, expected: str) -> str:
    if not re.fullmatch(pattern, field.text()):
        raise field.invalid(f"expected {expected}")
    return field.name()


def _node_selector(section: Field) -> dict[str, str]:
    labels = section.named_entries()
    for key, value in labels.items():
        if not re.fullmatch(rf"(?:{_DNS_NAME}/)?{_LABEL}=(?:{_LABEL})?", f"{key}={value.text()}"):
            raise value.invalid("not a valid Kubernetes label", "write labels as {kubernetes.io/os: linux}")
    return {key: value.text() for key, value in labels.items()}
