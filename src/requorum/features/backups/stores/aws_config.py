"""Resolve an S3 store's endpoint, region and CA from its settings, the environment and the shared AWS files."""

import configparser
import os
import re
import ssl
from dataclasses import dataclass, field, replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.user_input import input_files
from requorum.inventory.backups import StoreSettings

_ENDPOINT = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:.]+\])(:[0-9]{1,5})?(/[\w./~-]*)?", re.ASCII)
_PARTITIONS = {
    "cn-": ("amazonaws.com.cn", "api.amazonwebservices.com.cn"),
    "eusc-": ("amazonaws.eu", "api.amazonwebservices.eu"),
    "us-iso-": ("c2s.ic.gov", ""),
    "us-isob-": ("sc2s.sgov.gov", ""),
    "us-isof-": ("csp.hci.ic.gov", ""),
    "eu-isoe-": ("cloud.adc-e.uk", ""),
    "": ("amazonaws.com", "api.aws"),
}
"""Amazon's domain and any separate dual-stack domain, by the start of a region's name."""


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
        if self._is_on("ignore_configured_endpoint_urls"):
            return ""
        return (
            variable(f"AWS_ENDPOINT_URL_{service.upper()}", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
            or self.values.get(f"{service}.endpoint_url")
            or self.values.get("endpoint_url", "")
        )

    def amazon_endpoint(self, service: str) -> str:
        """Return Amazon's endpoint of a service in the region."""
        domain, dual_stack_domain = next(pair for start, pair in _PARTITIONS.items() if self.region.startswith(start))
        always_fips = service == "sts" and self.region.startswith("us-gov-")
        name = f"{service}-fips" if self._is_on("use_fips_endpoint") and not always_fips else service
        if not self._is_on("use_dualstack_endpoint", service):
            return f"https://{name}.{self.region}.{domain}"
        if service == "s3":
            return f"https://{name}.dualstack.{self.region}.{domain}"
        return f"https://{name}.{self.region}.{dual_stack_domain or domain}"

    def _is_on(self, setting: str, service: str = "") -> bool:
        value = (
            variable(f"AWS_{setting.upper()}") or self.values.get(f"{service}.{setting}") or self.values.get(setting)
        )
        return str(value).lower() == "true"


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


def with_endpoint(settings: StoreSettings, config: AwsConfig) -> StoreSettings:
    """Return settings that reach the same server from a machine without this configuration. Raises ConfigError."""
    bucket = settings.url.split("/")[2]
    _, virtual = bucket_endpoint(settings, config, bucket)  # also rejects an endpoint with a password
    amazon = config.amazon_endpoint("s3")
    endpoint = settings.endpoint or config.custom_endpoint("s3")
    if not endpoint and not amazon.startswith(f"https://s3.{config.region}."):
        endpoint, settings = amazon, replace(settings, region=config.region)
    return replace(settings, endpoint=endpoint, path_style=False if endpoint and virtual else settings.path_style)


def read_text(path: str) -> str:
    """Return the content of a file that the configuration names. Raises ConfigError."""
    try:
        raw = input_files.read_secret(Path(path), input_files.MAX_BYTES)
        return raw.decode(input_files.encoding_of(raw), "replace").removeprefix("\ufeff").replace("\r\n", "\n")
    except input_files.LimitError as err:
        raise ConfigError(err.message, hint=err.advice) from None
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
