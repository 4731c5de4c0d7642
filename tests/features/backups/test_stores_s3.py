"""The S3 store's options and faults, on a real MinIO."""

import dataclasses
import json
import os
import random
import signal
import subprocess
import sys
import traceback

import pytest

from lab.servers.minio import KMS_KEY, SECRET_KEY
from requorum.base.runtime.polling import wait_until
from requorum.features.backups.stores.base import FULL_HINT, Denied, StoreError, put_retrying
from requorum.features.backups.stores.s3 import PART_BYTES, S3Store
from requorum.hosts.parallel import parallel_map
from tests.features.backups.proxy import FULL, STALL, UNAVAILABLE, Fault

LARGE = random.Random(1).randbytes(PART_BYTES + 1)
OPEN = """
import sys
from requorum.features.backups.stores.s3 import S3Store, StoreSettings
store = S3Store(StoreSettings(url=sys.argv[1], endpoint=sys.argv[2]), 3000)
"""


def every_call_fails(store, match):
    for call in (
        store.objects,
        lambda: store.put("a", [b"x"]),
        lambda: store.put("a", [LARGE]),
        lambda: list(store.get("a")),
        lambda: store.delete("a"),
    ):
        with pytest.raises(StoreError, match=match) as caught:
            call()
        assert type(caught.value) is StoreError
        assert caught.value.message.startswith(store.url)
        assert caught.value.hint
        assert SECRET_KEY not in "".join(traceback.format_exception(caught.value))


def test_wrong_settings_never_look_like_an_empty_store(minio, monkeypatch):
    good = minio.store()
    monkeypatch.delenv("AWS_CA_BUNDLE")
    for change, match in (
        ({"url": "s3://no-such-bucket"}, "bucket does not exist"),
        ({"url": f"{good.url}/../x"}, "prefix is invalid"),
        ({"ca_file": os.devnull}, "PEM"),
        ({"ca_file": "/no/such/file"}, "cannot read /no/such/file"),
        ({"endpoint": f"https://me:{SECRET_KEY}@127.0.0.1:{minio.port}"}, "endpoint is invalid"),
        ({"path_style": False}, "path-style"),
        ({"profile": "none"}, "'none' was not found"),
        ({"region": "a b"}, "region is invalid"),
    ):
        every_call_fails(S3Store(dataclasses.replace(good, **change), 30), match)
    with pytest.raises(StoreError, match="not trusted"):
        S3Store(dataclasses.replace(good, ca_file=""), 3).objects()
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY + "x")
    every_call_fails(S3Store(good, 30), "signature")


def test_a_stores_own_settings_override_the_environment(minio, proxy, monkeypatch, tmp_path):
    (tmp_path / "keys").write_text(f"[own]\naws_access_key_id=lab-admin\naws_secret_access_key={SECRET_KEY}\n")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "keys"))
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"):
        monkeypatch.setenv(name, proxy.endpoint)
    assert S3Store(minio.store(profile="own"), 30).objects() == []
    assert proxy.requests == []


def test_temporary_credentials_are_renewed_during_an_upload(minio, proxy, monkeypatch, tmp_path):
    def issue(env, year):
        keys = {"AccessKeyId": env["AWS_ACCESS_KEY_ID"], "SecretAccessKey": env["AWS_SECRET_ACCESS_KEY"]}
        (tmp_path / "keys").write_text(json.dumps(keys | {"Expiration": f"{year}-01-01T00:00:00+02:00"}))

    (tmp_path / "config").write_text(f"[profile p]\ncredential_process = cat '{tmp_path}/keys'\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    second = minio.user("s3:PutObject")
    issue(minio.env, 2000)
    proxy.rule = lambda request: issue(second, 2999) if request.number == 1 else None
    S3Store(minio.store(endpoint=proxy.endpoint, profile="p"), 30).put("a", [LARGE])
    assert second["AWS_ACCESS_KEY_ID"] in proxy.requests[-1].headers["authorization"]


def test_responses_are_not_quoted_and_a_bare_404_is_not_a_missing_object(minio, proxy):
    proxy.rule = lambda _: Fault(404, f"<html>{SECRET_KEY}</html>")
    every_call_fails(S3Store(minio.store("any", endpoint=proxy.endpoint), 30), "HTTP 404")


@pytest.mark.parametrize("page", ["<html><body>Sign in</body></html>", "", "ok"])
def test_a_web_page_is_not_an_empty_store(minio, proxy, page):
    proxy.rule = lambda _: Fault(200, page)
    store = S3Store(minio.store("any", endpoint=proxy.endpoint), 30)
    for call in (lambda: store.put("a", [b"x"]), store.objects):
        with pytest.raises(StoreError):
            call()


@pytest.mark.slow
def test_503_is_retried_a_limited_number_of_times(minio, proxy):
    def fail_once(request):
        same = [other for other in proxy.requests if (other.method, other.path) == (request.method, request.path)]
        return UNAVAILABLE if len(same) == 1 else None

    store = S3Store(minio.store(endpoint=proxy.endpoint), 5)
    proxy.rule = fail_once
    store.put("a", [LARGE])
    assert b"".join(store.get("a")) == LARGE
    proxy.requests.clear()
    proxy.rule = lambda _: UNAVAILABLE
    with pytest.raises(StoreError, match="503"):
        store.objects()
    assert 1 < len(proxy.requests) <= 11


def test_a_request_timeout_is_retried_even_for_a_part(minio, proxy):
    def fail_once(request):
        kind = request.method, "partNumber=2" in request.path
        same = [other for other in proxy.requests if (other.method, "partNumber=2" in other.path) == kind]
        return Fault(400, "<Error><Code>RequestTimeout</Code></Error>") if len(same) == 1 else None

    store = S3Store(minio.store(endpoint=proxy.endpoint), 5)
    proxy.rule = lambda request: fail_once(request) if request.method in ("PUT", "GET") else None
    store.put("small", [b"x"])
    put_retrying(store, "a", lambda: [LARGE])
    assert b"".join(store.get("a")) == LARGE
    assert sum("partNumber=2" in request.path for request in proxy.requests) == 2


@pytest.mark.parametrize(
    ("body", "hint"),
    [
        ("<Code>SecondLevelDomainForbidden</Code>", "`path_style` to false"),
        ("<Code>AccessDenied</Code><Message>not authorized to perform: kms:GenerateDataKey</Message>", "kms:Decrypt"),
        ("<Code>AccessDenied</Code>", "s3:PutObject"),
    ],
)
def test_a_denial_names_its_remedy(minio, proxy, body, hint):
    proxy.rule = lambda _: Fault(403, f"<Error>{body}</Error>")
    with pytest.raises(StoreError) as caught:
        S3Store(minio.store(endpoint=proxy.endpoint), 5).put("a", [b"x"])
    assert hint in caught.value.hint


@pytest.mark.parametrize(("fault", "match"), [(FULL, "full"), pytest.param(STALL, "timed out", marks=pytest.mark.slow)])
@pytest.mark.parametrize("parts", [1, 4])
def test_a_failed_part_leaves_no_object_and_no_upload(minio, proxy, fault, match, parts):
    store = S3Store(minio.store(endpoint=proxy.endpoint), 2)
    proxy.rule = lambda request: fault if "partNumber=2" in request.path else None
    with pytest.raises(StoreError, match=match):
        store.put("a", [LARGE] * parts)
    assert store.objects() == []
    assert "DELETE" in [request.method for request in proxy.requests]


def test_a_bucket_quota_is_reported_as_full(minio):
    bucket = minio.bucket()
    minio.mc("quota", "set", f"lab/{bucket}", "--size", "1KiB")
    with pytest.raises(StoreError) as caught:
        S3Store(minio.store(bucket), 30).put("a", [bytes(4096)])
    assert caught.value.hint == FULL_HINT


def test_a_stall_times_out(minio, proxy):
    settings = minio.store(endpoint=proxy.endpoint)
    S3Store(settings, 30).put("a", [LARGE])
    proxy.rule = lambda _: Fault(stall=True, cut_after=10)
    with pytest.raises(StoreError, match="timed out"):
        list(S3Store(settings, 0.3).get("a"))
    proxy.rule = lambda _: STALL
    every_call_fails(S3Store(settings, 0.1), "timed out")


@pytest.mark.slow
def test_a_slow_download_continues_and_is_resumed_after_a_cut(minio, proxy):
    store = S3Store(minio.store(endpoint=proxy.endpoint), 5)
    store.put("a", [LARGE])
    proxy.rule = lambda request: None if "range" in request.headers else Fault(pause=0.5, cut_after=66 << 16)
    assert b"".join(store.get("a")) == LARGE
    assert int(proxy.requests[-1].headers["range"].removeprefix("bytes=").partition("-")[0]) >= 4 << 20


@pytest.mark.slow
def test_more_than_one_page_is_listed_or_none(minio, proxy):
    settings, names = minio.store(), [f"{number:04}" for number in range(1005)]
    store = S3Store(settings, 30)
    parallel_map(lambda name: store.put(name, []), names, limit=4)
    assert [stored.key for stored in store.objects()] == names
    proxy.rule = lambda request: Fault(403) if "continuation-token" in request.path else None
    with pytest.raises(Denied):
        S3Store(dataclasses.replace(settings, endpoint=proxy.endpoint), 30).objects()


@pytest.mark.parametrize("checksum", [False, True])
def test_object_lock_only_hides_a_deleted_object(minio, monkeypatch, checksum):
    if checksum:
        monkeypatch.setenv("AWS_CHECKSUM_ALGORITHM", "SHA256")  # as on Amazon
    store = S3Store(minio.store(minio.bucket(locked=True)), 30)
    for data in (b"x", LARGE):
        store.put("a", [data])
        assert store.delete("a") is True
    assert store.objects() == []


def test_an_object_older_than_versioning_is_also_only_hidden(minio):
    bucket = minio.bucket()
    store = S3Store(minio.store(bucket), 30)
    store.put("a", [b"x"])
    minio.mc("version", "enable", f"lab/{bucket}")
    assert store.delete("a") is True


def test_a_writer_needs_only_the_permission_to_write(minio, monkeypatch):
    settings = minio.store()
    with monkeypatch.context() as patch:
        for name, value in minio.user("s3:PutObject").items():
            patch.setenv(name, value)
        store = S3Store(settings, 30)
        store.put("large", [LARGE])
        store.put("small", [b"x"])
        for call in (lambda: store.delete("small"), lambda: list(store.get("small")), store.objects):
            with pytest.raises(Denied):
                call()
    assert [stored.size for stored in S3Store(settings, 30).objects()] == [len(LARGE), 1]


@pytest.mark.parametrize(("sse", "key"), [("AES256", ""), ("aws:kms", KMS_KEY)])
def test_server_side_encryption(minio, sse, key):
    store = S3Store(minio.store(sse=sse, sse_kms_key_id=key), 30)
    for data in (b"x", LARGE):
        store.put("a", [data])
        metadata = json.loads(minio.mc("stat", "--json", f"{store.url.replace('s3:/', 'lab')}/a"))["metadata"]
        assert metadata["X-Amz-Server-Side-Encryption"] == sse
        assert (b"".join(store.get("a")), store.objects()[0].size) == (data, len(data))


def test_ctrl_c_interrupts_a_stalled_request(minio, proxy):
    proxy.rule = lambda _: STALL
    argv = [sys.executable, "-c", OPEN + "store.put('a', [bytes(1 << 20)])", "s3://any", proxy.endpoint]
    with subprocess.Popen(argv, stderr=subprocess.DEVNULL) as process:
        try:
            assert wait_until(lambda: proxy.requests, 60)
            process.send_signal(signal.SIGINT)
            assert process.wait(60) == -signal.SIGINT
        finally:
            process.kill()


@pytest.mark.slow
def test_memory_does_not_grow_with_the_object(minio):
    code = """
store.put("a", (b"x" * (1 << 20) for _ in range(300)))
assert sum(map(len, store.get("a"))) == 300 << 20
store.delete("a")
print(open("/proc/self/status").read().split("VmHWM:")[1].split()[0])
"""
    peak = int(subprocess.check_output([sys.executable, "-c", OPEN + code, minio.store().url, minio.endpoint]))
    assert peak < 100_000
