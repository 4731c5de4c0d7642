"""Find AWS credentials in the usual places.

obstore's own search ignores the shared files and AWS_EC2_METADATA_DISABLED, so it is never used.
"""

import datetime
import functools
import http.client
import json
import os
import re
import shlex
import shutil
import ssl
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Sequence
from typing import TYPE_CHECKING

from requorum.features.backups.stores.aws_config import AwsConfig, ConfigError, read_text, variable
from requorum.features.backups.stores.base import STALL_SECONDS, retrying
from requorum.features.backups.stores.s3_errors import TRANSIENT_CODES
from requorum.hosts.system import commands

if TYPE_CHECKING:
    from obstore.store import S3Credential

_HINT = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add them to ~/.aws/credentials"
_KEYS = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
_CONTAINER_URL = re.compile(
    r"https://|http://(localhost|127(\.[0-9]+){3}|169\.254\.170\.23?|\[(::1|fd00:ec2::23)\])(:[0-9]+)?(/|$)"
)
_MAX_BYTES = 1 << 16
_METADATA_SECONDS = 1.0


class _Unavailable(ConfigError):
    """A credential service failed in a way that may not last."""


class Provider:
    """A thread-safe source of credentials, which renews temporary ones halfway through their remaining life."""

    def __init__(self, aws: AwsConfig, seconds: float) -> None:
        self._aws = aws
        self._seconds = seconds
        self._lock = threading.Lock()
        self._current: S3Credential | None = None
        self._renew_at = 0.0

    def __call__(self) -> "S3Credential":
        """Return the current credentials. Raises ConfigError."""
        with self._lock:
            if self._current is None or time.time() >= self._renew_at:
                try:
                    self._current = find(self._aws, self._seconds)
                except ConfigError:
                    if self._current is None or time.time() >= _expiry(self._current):
                        raise
                self._renew_at = (time.time() + _expiry(self._current)) / 2
            return self._current


def find(config: AwsConfig, seconds: float) -> "S3Credential":
    """Return the credentials of the first configured source. If it fails, raise ConfigError and try no other."""
    values, profile = config.values, f"the AWS profile {config.profile!r}"
    if not config.pinned:
        if variable("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            return _checked("the environment", *(variable(name.upper()) for name in _KEYS))
        if path := variable("AWS_WEB_IDENTITY_TOKEN_FILE"):
            return _web_identity(config, path, variable("AWS_ROLE_ARN"), variable("AWS_ROLE_SESSION_NAME"), seconds)
    if path := values.get("web_identity_token_file", ""):
        return _web_identity(config, path, values.get("role_arn", ""), values.get("role_session_name", ""), seconds)
    if values.keys() & {"role_arn", "sso_session", "sso_start_url", "login_session"}:
        if not shutil.which("aws"):
            raise ConfigError(
                f"{profile} needs the AWS CLI to assume a role or sign in",
                hint="install version 2 of the AWS CLI, or use another profile",
            )
        argv = ["aws", "configure", "export-credentials", f"--profile={config.profile}"]
        return _process(f"`{shlex.join(argv)}`", argv, seconds)
    if any(map(values.get, _KEYS)):
        return _checked(profile, *map(values.get, _KEYS))
    if command := values.get("credential_process"):
        try:
            return _process(f"the credential_process of {profile}", shlex.split(command), seconds)
        except ValueError:
            raise ConfigError(f"cannot parse the credential_process of {profile}", hint="check its quotes") from None
    if relative := variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"):
        return _container(f"http://169.254.170.2{relative}", seconds)
    if url := variable("AWS_CONTAINER_CREDENTIALS_FULL_URI"):
        return _container(url, seconds)
    if variable("AWS_EC2_METADATA_DISABLED").lower() == "true":
        raise ConfigError("no AWS credentials were found", hint=_HINT)
    return _instance_role(config)


def _process(source: str, argv: Sequence[str], seconds: float) -> "S3Credential":
    seconds = max(seconds, STALL_SECONDS)  # a program that is slow to start is not a silent server
    try:
        done = commands.run(argv, seconds=seconds, env=os.environ, tied=False, max_bytes=_MAX_BYTES)
    except commands.ProgramError as err:  # its arguments and output may hold secrets
        raise ConfigError(f"{source} {err.outcome}", hint="run that command to see its error") from None
    return _from_json(source, done.out)


def _web_identity(config: AwsConfig, path: str, role: str, session: str, seconds: float) -> "S3Credential":
    form = {
        "Action": "AssumeRoleWithWebIdentity",
        "Version": "2011-06-15",
        "RoleSessionName": session or "requorum",
        "WebIdentityToken": read_text(os.path.expanduser(path)).strip(),
    } | ({"RoleArn": role} if role else {})
    url = config.custom_endpoint("sts") or config.amazon_endpoint("sts")
    body = urllib.parse.urlencode(form).encode()
    ask = functools.partial(_request, "STS", "POST", url, {}, seconds, body=body, ca_file=config.ca_file, proxied=True)
    text = retrying(ask, _Unavailable)
    fields = dict(re.findall(r"<(\w+)>([^<]*)</", text))
    return _checked("STS", *map(fields.get, ("AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration")))


def _container(url: str, seconds: float) -> "S3Credential":
    source = "the container's credential service"
    if not _CONTAINER_URL.match(url):
        raise ConfigError(f"{source} must be local or use HTTPS", hint="check AWS_CONTAINER_CREDENTIALS_FULL_URI")
    path = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
    token = read_text(path).strip() if path else variable("AWS_CONTAINER_AUTHORIZATION_TOKEN")
    return _from_json(source, _request(source, "GET", url, {"Authorization": token} if token else {}, seconds))


def _instance_role(config: AwsConfig) -> "S3Credential":
    source = "the instance metadata service"
    endpoint = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") or config.values.get("ec2_metadata_service_endpoint")
    base = f"{(endpoint or 'http://169.254.169.254').rstrip('/')}/latest"
    roles = f"{base}/meta-data/iam/security-credentials/"
    try:
        lifetime = {"X-aws-ec2-metadata-token-ttl-seconds": "60"}
        headers = {
            "X-aws-ec2-metadata-token": _request(source, "PUT", f"{base}/api/token", lifetime, _METADATA_SECONDS)
        }
        role = _request(source, "GET", roles, headers, _METADATA_SECONDS)
    except ConfigError:
        raise ConfigError("no AWS credentials or instance role were found", hint=_HINT) from None
    return _from_json(source, _request(source, "GET", roles + role, headers, _METADATA_SECONDS))


def _request(
    source: str,
    method: str,
    url: str,
    headers: dict[str, str],
    seconds: float,
    *,
    body: bytes | None = None,
    ca_file: str = "",
    proxied: bool = False,
) -> str:
    """Return the body of a response. Redirects are not followed, because they would pass a token on."""
    transient = False
    try:
        context = ssl.create_default_context()
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python 3.13 would reject CAs that the store's client accepts
        if ca_file:
            context.load_verify_locations(ca_file)
        opener = urllib.request.OpenerDirector()
        opener.add_handler(urllib.request.ProxyHandler(None if proxied else {}))
        opener.add_handler(urllib.request.HTTPHandler())
        opener.add_handler(urllib.request.HTTPSHandler(context=context))
        opener.add_handler(urllib.request.UnknownHandler())
        request = urllib.request.Request(url, body, headers, method=method)  # noqa: S310 - only HTTP has a handler
        with opener.open(request, timeout=seconds) as response:
            text: str = response.read(_MAX_BYTES).decode(errors="replace").strip()
            if response.status == 200:
                return text
            reason = " ".join([f"HTTP {response.status}", *re.findall(r"<Code>(\w{1,60})</Code>", text)[:1]])
            transient = response.status in (429, 500, 502, 503, 504) or bool(TRANSIENT_CODES.search(reason))
    except OSError as err:
        cause = err.reason if isinstance(err, urllib.error.URLError) else err
        reason, transient = str(cause), isinstance(cause, ConnectionError)
    except (ValueError, http.client.HTTPException):  # these quote the header or response
        reason = "the request or response is malformed"
    raise (_Unavailable if transient else ConfigError)(
        f"{source} gave no credentials: {reason}", hint="check the service's address, the role and the token"
    )


def _from_json(source: str, text: str) -> "S3Credential":
    try:
        get = json.loads(text).get
    except (ValueError, AttributeError, RecursionError):
        raise ConfigError(f"{source} did not return a JSON object", hint=_HINT) from None
    token = get("SessionToken") or get("Token")
    return _checked(source, get("AccessKeyId"), get("SecretAccessKey"), token, get("Expiration"))


def _checked(source: str, key: object, secret: object, token: object = None, expiry: object = None) -> "S3Credential":
    if not (key and secret):
        raise ConfigError(f"{source} gave no {'secret access key' if key else 'access key ID'}", hint=_HINT)
    if not re.fullmatch(r"[ -~]+", f"{key}{token}") or not str(secret).isprintable():  # obstore would panic
        raise ConfigError(f"the credentials from {source} contain invalid characters", hint=_HINT)
    try:
        expires_at = datetime.datetime.fromisoformat(str(expiry)).astimezone(datetime.UTC) if expiry else None
    except (ValueError, OverflowError):
        raise ConfigError(f"the credentials from {source} have an invalid expiration time", hint=_HINT) from None
    return {
        "access_key_id": str(key),
        "secret_access_key": str(secret),
        "token": str(token) if token else None,
        "expires_at": expires_at,
    }


def _expiry(credentials: "S3Credential") -> float:
    return credentials["expires_at"].timestamp() if credentials["expires_at"] else float("inf")
