"""AWS configuration and credentials. Every credential service here is a stand-in on loopback."""

import contextlib
import json
import os
import random
import traceback

import pytest

from requorum.features.backups.stores import aws_config
from requorum.features.backups.stores.aws_config import ConfigError
from requorum.features.backups.stores.aws_credentials import Provider
from requorum.inventory.backups import StoreSettings
from tests.features.backups.proxy import Fault, running

SECRET = "hunter2"
DOCUMENT = {"AccessKeyId": "id", "SecretAccessKey": SECRET, "SessionToken": "t", "Expiration": "2999-01-01T00:00:00Z"}


@pytest.fixture(autouse=True)
def service(tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with running() as server:
        server.rule = lambda _: Fault(200, json.dumps(DOCUMENT))
        monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", server.endpoint)
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", server.endpoint)
        yield server


def provider(**options):
    return Provider(aws_config.load(StoreSettings(url="s3://b", **options)), 30)


def key_id(**options):
    return provider(**options)()["access_key_id"]


def section(title, key):
    return f"[{title}]\naws_access_key_id = {key}\naws_secret_access_key = %{SECRET}\n"


def test_precedence_of_static_keys(tmp_path, monkeypatch):
    (tmp_path / "config").write_text(section("default", "config") + section("profile p", "named"))
    assert key_id() == "config"
    (tmp_path / "credentials").write_text(section("default", "file"))
    assert key_id() == "file"
    monkeypatch.setenv("AWS_PROFILE", "p")
    assert key_id() == "named"
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "env")
    with pytest.raises(ConfigError, match="no secret access key"):
        key_id()
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
    assert (key_id(), key_id(profile="p")) == ("env", "named")


@pytest.mark.parametrize("setting", ["credential_process = aws 'a b'", "role_arn = arn"])
def test_a_program_runs_again_only_when_its_credentials_expire(tmp_path, monkeypatch, setting):
    (tmp_path / "aws").write_text(f"#!/bin/sh\ncat '{tmp_path}/document'\n")
    (tmp_path / "aws").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    (tmp_path / "config").write_text(f"[default]\n{setting}\n")
    credentials = provider()
    for key, year, expected in (("a", 2000, "a"), ("b", 2999, "b"), ("c", 2999, "b")):
        document = DOCUMENT | {"AccessKeyId": key, "Expiration": f"{year}-01-01T00:00:00Z"}
        (tmp_path / "document").write_text(json.dumps(document))
        assert credentials()["access_key_id"] == expected


def test_web_identity(tmp_path, monkeypatch, service):
    (tmp_path / "token").write_text("jwt\n")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("AWS_ROLE_ARN", "arn")
    service.rule = lambda _: Fault(200, "".join(f"<{name}>{value}</{name}>" for name, value in DOCUMENT.items()))
    assert provider()()["token"] == "t"
    assert b"WebIdentityToken=jwt&RoleArn=arn" in service.requests[0].body
    granted = service.rule
    service.rule = lambda it: Fault(400, "<Code>IDPCommunicationError</Code>") if it.number == 2 else granted(it)
    assert key_id() == "id"
    service.rule = lambda _: Fault(400, "<Code>InvalidIdentityToken</Code>jwt")
    with pytest.raises(ConfigError, match=r"HTTP 400 InvalidIdentityToken$"):
        key_id()


def test_container(monkeypatch, service):
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", service.endpoint)
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN", "pod")
    assert (key_id(), service.requests[0].headers["authorization"]) == ("id", "pod")


def test_the_instance_role_is_used_unless_disabled(monkeypatch, service):
    with pytest.raises(ConfigError, match="no AWS credentials"):
        key_id()
    assert service.requests == []
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "false")  # the fixture has replaced the service's address
    service.rule = lambda request: Fault(200, ["session", "role", json.dumps(DOCUMENT)][request.number - 1])
    assert key_id() == "id"
    assert service.requests[2].path == "/latest/meta-data/iam/security-credentials/role"
    assert service.requests[2].headers["x-aws-ec2-metadata-token"] == "session"


def test_bad_configuration_reveals_no_secret(tmp_path):
    commands = (
        f"echo {SECRET}",
        f"sh -c 'echo {SECRET} >&2; exit 1'",
        f"'{SECRET}",
        f"/none {SECRET}",
        "echo []",
        "a\0",
    )
    lines = [SECRET, f"aws_secret_access_key = {SECRET}", *(f"credential_process = {command}" for command in commands)]
    for text in (SECRET, section("default", "a\n b"), *(f"[default]\n{line}" for line in lines)):
        (tmp_path / "config").write_text(text)
        with pytest.raises(ConfigError) as caught:
            key_id()
        assert SECRET not in "".join(traceback.format_exception(caught.value))


def test_random_files_cause_no_other_error(tmp_path):
    rng = random.Random(os.environ.get("REQUORUM_SEED", "1"))
    pieces = [section("default", "a").encode(), *b"\n|\n |=|[|]|s3|region|services|\xff|\0".split(b"|")]
    for _ in range(300):
        (tmp_path / "config").write_bytes(pieces[0] + b"".join(rng.choices(pieces, k=6)))
        with contextlib.suppress(ConfigError):
            key_id()


def test_endpoints_are_computed_without_a_request(tmp_path, monkeypatch):
    def endpoint(bucket="b", **options):
        settings = StoreSettings(url=f"s3://{bucket}", **options)
        return aws_config.bucket_endpoint(settings, aws_config.load(settings), bucket)

    assert endpoint() == ("https://b.s3.us-east-1.amazonaws.com", True)
    assert endpoint("a.b", region="cn-north-1") == ("https://s3.cn-north-1.amazonaws.com.cn", False)
    (tmp_path / "config").write_text(
        "[default]\nservices = x\n[services x]\ns3 =\n  endpoint_url = https://file.test/\n"
    )
    assert endpoint() == ("https://file.test", False)
    for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"):
        monkeypatch.setenv(name, f"https://{name}.test")
        assert endpoint(path_style=False) == (f"https://b.{name}.test", True)


def test_amazons_endpoint_follows_the_sdks_settings(tmp_path, monkeypatch):
    def hosts(region):
        config = aws_config.load(StoreSettings(url="s3://b", region=region))
        return [config.amazon_endpoint(service).removeprefix("https://") for service in ("s3", "sts")]

    assert hosts("eusc-de-east-1") == ["s3.eusc-de-east-1.amazonaws.eu", "sts.eusc-de-east-1.amazonaws.eu"]
    monkeypatch.setenv("AWS_USE_FIPS_ENDPOINT", "True")
    assert hosts("us-gov-west-1") == ["s3-fips.us-gov-west-1.amazonaws.com", "sts.us-gov-west-1.amazonaws.com"]
    (tmp_path / "config").write_text("[default]\nuse_dualstack_endpoint = true\nendpoint_url = https://file.test\n")
    assert hosts("us-east-2") == ["s3-fips.dualstack.us-east-2.amazonaws.com", "sts-fips.us-east-2.api.aws"]

    monkeypatch.setenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")
    here = StoreSettings(url="s3://b/etcd")
    expected = aws_config.bucket_endpoint(here, aws_config.load(here), "b")
    assert expected == ("https://b.s3-fips.dualstack.us-east-1.amazonaws.com", True)
    there = aws_config.with_endpoint(here, aws_config.load(here))
    (tmp_path / "config").unlink()
    monkeypatch.delenv("AWS_USE_FIPS_ENDPOINT")
    assert aws_config.bucket_endpoint(there, aws_config.load(there), "b") == expected
