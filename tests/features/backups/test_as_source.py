"""A backup in S3 is a source for ``extract``."""

import json

import pytest

from tests.features.backups.creating import finish, running


@pytest.mark.slow
def test_key_is_extracted_from_s3(tmp_path, etcd_dir, minio):
    store = "--store", minio.store().url
    with running(tmp_path, etcd_dir, 1, "") as cluster:
        live = cluster.used_from(tmp_path)
        live.ctl("put", "/mode", "saved")
        live.create("--no-verify", *store, code=3)
    out, _ = finish(live.start("latest", "/mode", *store, command=("extract",)), 0)
    assert json.loads(out)["items"] == [{"key": "/mode", "value": "saved"}]
