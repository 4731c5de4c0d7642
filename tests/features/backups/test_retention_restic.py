"""A simulated year of backups in two stores. At each prune, the real restic decides about the same backups.

restic gets the true times, and requorum those of a clock that may jump.
"""

import base64
import collections
import hashlib
import json
import os
import random
import shutil
import subprocess
from dataclasses import asdict
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from requorum.base.serialization.times import format_time
from requorum.features.backups import catalog, prune_plan
from requorum.features.rehearsal import debian
from requorum.inventory.backups import Retention
from requorum.survey.evidence.backup_ids import id_time
from tests.features.backups import stored
from tests.features.backups.stored import DAY, NOW

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]
POLICIES = {
    "near": Retention(last=4, hourly=12, daily=7, within=3 * DAY),
    "far": Retention(daily=14, weekly=8, monthly=12, yearly=3),
}
JUMPS = {range(400, 408): 45, range(800, 812): -20, range(1100, 1104): -400}
"""For these backups, the writer's clock is wrong by so many days."""


class Restic:
    """A repository whose snapshot files are written directly, because each run of restic takes most of a second."""

    def __init__(self, work):
        debian.unpack(work, "trixie", ("restic",), work / "unpacked")
        self.program, self.repository = work / "unpacked/usr/bin/restic", work / "repository"
        self.run("init", "--repository-version=1")
        self.key = json.loads(self.run("cat", "masterkey"))

    def run(self, *words):
        env = {"RESTIC_PASSWORD": "test", "RESTIC_REPOSITORY": str(self.repository), "TZ": "UTC"}
        return subprocess.run([self.program, "--no-cache", *words], env=env, capture_output=True, check=True).stdout

    def keeps(self, copies, times, policy):
        shutil.rmtree(self.repository / "snapshots")
        (self.repository / "snapshots").mkdir()
        for copy in copies:
            tags = [copy.entry.id, *["pinned"] * copy.entry.pinned]
            sealed = self.seal(
                {"time": format_time(times[copy.entry.id]), "tree": "0" * 64, "paths": ["/"], "tags": tags}
            )
            (self.repository / "snapshots" / hashlib.sha256(sealed).hexdigest()).write_bytes(sealed)
        values = asdict(policy) | {"within": policy.within and f"{policy.within // 3600:.0f}h"}
        flags = [f"--keep-{rule}={value}" for rule, value in values.items() if value]
        (group,) = json.loads(self.run("forget", "--dry-run", "--json", "--no-lock", "--keep-tag=pinned", *flags))
        return {snapshot["tags"][0] for snapshot in group["keep"]}

    def seal(self, snapshot):
        """Encrypt a file with AES-CTR and Poly1305-AES, as restic's design document specifies."""
        nonce, mac = os.urandom(16), {name: base64.b64decode(text) for name, text in self.key["mac"].items()}
        cipher = Cipher(algorithms.AES(base64.b64decode(self.key["encrypt"])), modes.CTR(nonce))
        body = cipher.encryptor().update(json.dumps(snapshot).encode())
        pad = Cipher(algorithms.AES(mac["k"]), modes.CTR(nonce)).encryptor().update(bytes(16))
        return nonce + body + Poly1305.generate_tag(mac["r"] + pad, body)


@pytest.mark.parametrize("jumps", [{}, JUMPS], ids=["true-clock", "clock-jumps"])
def test_a_year_of_pruning(tmp_path, jumps):
    rng, restic = random.Random(os.environ.get("REQUORUM_SEED", "0")), Restic(tmp_path)
    stores = {name: stored.directory_store(tmp_path / name) for name in POLICIES}
    pinned, counts, true_times, dates = set(), collections.Counter(), {}, {}
    for number in range(4 * 365):
        age = 430 - number / 4 - rng.random() / 100
        error = next((days for numbers, days in jumps.items() if number in numbers), 0)
        pin, is_prune = rng.random() < 0.01, number % 28 == 27 or any(number == numbers[-1] for numbers in jumps)
        for name, store in stores.items():
            if rng.random() < 0.05 and not is_prune:
                continue  # the store was down
            directory = stored.write(store, age - error, number + 10)
            true_times[directory.name], dates[directory.name] = round(NOW - age * DAY), id_time(directory.name)
            if pin:
                (directory / catalog.PIN).touch()
                pinned.add(directory)
            for path in directory.iterdir():
                os.utime(path, (NOW - age * DAY,) * 2)
            if not is_prune:
                continue
            copies, request = (
                stored.loaded(store),
                prune_plan.Request(cluster="demo", keep=POLICIES[name], is_ours=bool),
            )
            plan = prune_plan.plan(copies, request, NOW - (age - error) * DAY + 60)
            due, theirs = {copy.entry.id for copy in plan.due}, restic.keeps(copies, true_times, POLICIES[name])
            extra = {copy.entry.id for copy in copies} - due - theirs
            misdated = {backup for backup in due & theirs if dates[backup] != true_times[backup]}
            counts.update(prunes=1, decisions=len(copies), deleted=len(due), only_we_keep=len(extra))
            counts.update(only_restic_keeps=len(due & theirs), of_which_misdated=len(misdated))
            counts.update(f"kept as {plan.reasons[backup][0]}" for backup in extra)
            if error:
                counts.update(restic_deletes_newest=directory.name not in restic.keeps(copies, dates, POLICIES[name]))
            assert directory.name not in due
            assert due & theirs == misdated
            assert not extra or (jumps and number >= min(numbers.start for numbers in jumps))
            for backup in due:
                shutil.rmtree(Path(store.url, "demo", backup))
    print(dict(counts), {name: len(stored.ids(store)) for name, store in stores.items()})
    assert all(directory.exists() for directory in pinned)
    assert counts["deleted"] > 1000
