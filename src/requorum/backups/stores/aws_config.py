"""Resolve an S3 store's endpoint, region and CA from its settings, the environment and the shared AWS files."""

import configparser
import os
import re
import ssl
from dataclasses import dataclass, field
from pathlib import Path

from requorum import input_files
from requorum.errors import RequorumError
from requorum.inventory.backups import StoreSettings

_ENDPOINT = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:[0-9]{1,5})?(/[\w./~-]*)?", re.ASCII)


class ConfigError(RequorumError):
    """The AWS configuration or credentials are unusable. The message contains no secret."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AwsConfig:
    """A store's effective configuration.

    - ``pinned``: whether the store names its profile, which then overrides credentials in the environment.
    - ``values``: the profile's settings. A nested setting has a name such as ``s3.endpoint_url``.
    """

    profile: str
    pinned: bool
    values: dict[str, str] = field(repr=False)
    region: str
    ca_file: str

    def custom_endpoint(self, service: str) -> str:
        """Return the configured endpoint of "s3" or "sts", or an empty string."""
        return (
            variable(f"AWS_ENDPOINT_URL_{service.upper()}", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
            or self.values.get(f"{service}.endpoint_url")
            or self.values.get("endpoint_url", "")
        )

    def amazon_endpoint(self, service: str) -> str:
        """Return Amazon's endpoint of a service in the region."""
        return f"https://{service}.{self.region}.amazonaws.com{'.cn' if self.region.startswith('cn-') else ''}"


def variable(*names: str) -> str:
    """Return the first of the environment variables that is not blank, or an empty string."""
    return next((value for name in names if (value := os.environ.get(name, "").strip())), "")


def load(settings: StoreSettings) -> AwsConfig:
    """Read a store's configuration. Raises ConfigError."""
    name = settings.profile or variable("AWS_PROFILE", "AWS_DEFAULT_PROFILE") or "default"
    config, credentials = (
        _sections("AWS_CONFIG_FILE", "config"),
        _sections("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
    )
    if name != "default" and f"profile {name}" not in config and name not in credentials:
        raise ConfigError(f"the AWS profile {name!r} was not found", hint="check ~/.aws/config and ~/.aws/credentials")
    values = config.get(f"profile {name}", {}) | credentials.get(name, {})
    if name == "default":
        values = config.get(name, {}) | values
    values |= config.get(f"services {values.get('services')}", {})
    region = settings.region or variable("AWS_REGION", "AWS_DEFAULT_REGION") or values.get("region") or "us-east-1"
    if not re.fullmatch(r"[\w.-]+", region, re.ASCII):
        raise ConfigError("the region is invalid", hint="use a name such as eu-west-1")
    ca_file = os.path.expanduser(settings.ca_file or variable("AWS_CA_BUNDLE") or values.get("ca_bundle", ""))
    return AwsConfig(profile=name, pinned=bool(settings.profile), values=values, region=region, ca_file=ca_file)


def bucket_endpoint(settings: StoreSettings, config: AwsConfig, bucket: str) -> tuple[str, bool]:
    """Return the endpoint, and whether its host name includes the bucket. Raises ConfigError."""
    custom = settings.endpoint or config.custom_endpoint("s3")
    endpoint = (custom or config.amazon_endpoint("s3")).rstrip("/")
    if not (parts := _ENDPOINT.fullmatch(endpoint)) or int((parts[2] or ":0")[1:]) > 65535:
        # The value is not shown, because it may contain a password.
        raise ConfigError("the endpoint is invalid", hint="use https://HOST or https://HOST:PORT")
    path_style = settings.path_style
    if path_style is None:  # Amazon's wildcard certificate does not match a bucket name with dots
        style = config.values.get("s3.addressing_style")
        path_style = style == "path" or (style != "virtual" and bool(custom or "." in bucket))
    if path_style:
        return endpoint, False
    if re.fullmatch(r"[0-9.]+|\[.*", parts[1]):
        raise ConfigError("an IP address needs path-style addressing", hint="set the store's `path_style` to true")
    return endpoint.replace("://", f"://{bucket}.", 1), True


def read_text(path: str) -> str:
    """Return the content of a file that the configuration names. Raises ConfigError."""
    try:
        raw = input_files.read_secret(Path(path), input_files.MAX_BYTES)
        return raw.decode(input_files.encoding_of(raw), "replace").removeprefix("\ufeff").replace("\r\n", "\n")
    except input_files.LimitError as err:
        raise ConfigError(err.message, hint=err.hint) from None
    except OSError as err:
        raise ConfigError(f"cannot read {path}: {err.strerror}", hint="check the file's path and mode") from None


def read_certificates(path: str) -> str:
    """Return the PEM certificates in a file. Raises ConfigError."""
    text = "\n".join(re.findall(f"{ssl.PEM_HEADER}[^-]+{ssl.PEM_FOOTER}", read_text(path)))
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (ssl.SSLError, ValueError, TypeError):
        hint = "check the store's `ca_file`, or AWS_CA_BUNDLE"
        raise ConfigError(f"{path} is not a valid file of PEM certificates", hint=hint) from None
    return text


def _sections(override: str, name: str) -> dict[str, dict[str, str]]:
    path = os.path.expanduser(variable(override) or f"~/.aws/{name}")
    if not os.path.exists(path):
        return {}
    parser = configparser.RawConfigParser(strict=False)
    try:
        parser.read_string(read_text(path))
    except (configparser.Error, AttributeError):  # the error would quote a line, which may hold a secret
        raise ConfigError(f"cannot parse {path}", hint="use only [SECTION] and NAME = VALUE lines") from None
    sections: dict[str, dict[str, str]] = {}
    for title in parser.sections():
        values = sections.setdefault(" ".join(title.replace('"', "").split()), {})
        for key, value in parser.items(title):
            values[key] = value
            for line in value.splitlines()[1:]:
                nested, _, text = line.partition("=")
                values[f"{key}.{nested.strip()}"] = text.strip()
    return sections
