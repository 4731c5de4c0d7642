"""Lose disks while keys and stores are out of reach, then run only the first command that requorum suggests.

The operator supplies a key or a store only when a suggestion needs one. In the end, the cluster must serve every write
that is on a surviving disk or in any backup.

A cluster has up to three backups, in directories or MinIO, and is recovered alone or in a fleet.
"""

import contextlib
import json
import os
import re
import shlex
import shutil
import tempfile
import traceback
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from lab.servers import minio
from lab.tools import etcds
from requorum.base import errors
from requorum.features.rehearsal import cluster as members
from requorum.features.rehearsal import damage
from requorum.features.rehearsal.gateway import Gateway
from tests.cli import clusters
from tests.cli.process import Requorum, wait_until
from tests.damage import restores
from tests.damage.tally import Tally
from tests.features.backups.recovery_site import Site, new_key

MAX_COMMANDS = 14
DAMAGE = {
    "disks gone": 5,
    "dbs gone": 4,
    "came back empty": 2,
    "empty, then cut": 2,
    "WALs gone": 1,
    "one WAL left": 2,
    "none": 1,
}
"""The weight of each kind of damage."""
_WIPED = ("disks gone", "came back empty", "empty, then cut")
FIRST_COMMANDS = ("survey", "check", "plan", "recover", "fleet survey", "fleet check", "fleet recover")
_CONFIRMED = ("recover", "restore", "resume", "member", "startup", "fleet recover", "fleet approve")


@dataclass
class Outages(Tally):
    """The report of a campaign of outages. ``supplied`` counts what the operator was asked for."""

    schema: str = "requorum/OutageCampaign/v1"
    dead_ends: int = 0
    lost_writes: int = 0
    false_claims: int = 0
    errors: int = 0
    commands: int = 0
    traits: Counter[str] = field(default_factory=Counter)
    supplied: Counter[str] = field(default_factory=Counter)
    findings: list[dict[str, str]] = field(default_factory=list)

    @property
    def failed(self) -> bool:
        """Whether the campaign has any findings."""
        return bool(self.findings)

    @property
    def found(self) -> list[str]:
        """A printable description of each finding, with its transcript."""
        return ["{kind} {seed} ({case}): {what}\n{said}".format(**finding) for finding in self.findings]

    @property
    def summary(self) -> str:
        """A one-line summary."""
        return (
            f"{self.cases} runs, {self.dead_ends} dead ends, {self.lost_writes} with lost writes, "
            f"{self.false_claims} false claims, {self.errors} errors"
        )


class Finding(Exception):
    """A failed check: the name of its counter in the report, and a description."""


@dataclass(kw_only=True)
class Outage:
    """A cluster after its outage.

    - ``kept``: the keys that are on a surviving disk or in a backup
    - ``withheld``: the private keys that the operator has not used yet
    - ``away``: the stores that cannot be read yet
    """

    site: Site
    traits: list[str]
    kept: set[str] = field(default_factory=set)
    given: list[str] = field(default_factory=list)
    withheld: list[Path] = field(default_factory=list)
    away: list[str] = field(default_factory=list)

    def take_away(self, store: str, *, mount_point: bool) -> None:
        """Unmount a directory, which may leave an empty one, or make S3's endpoint refuse connections."""
        self.away.append(store)
        if store.startswith("s3:"):
            self.site.requorum.more["AWS_ENDPOINT_URL"] = f"https://127.0.0.1:{members.free_ports(1)[0]}"
        else:
            os.rename(store, f"{store}.away")
            if mount_point:
                os.mkdir(store)

    def bring_back(self) -> None:
        """Make one more store readable."""
        if (store := self.away.pop()).startswith("s3:"):
            self.site.requorum.more["AWS_ENDPOINT_URL"] = os.environ["AWS_ENDPOINT_URL"]
        else:
            os.rename(f"{store}.away", store)


@contextlib.contextmanager
def object_store() -> Iterator[minio.Minio]:
    """Run MinIO, with its endpoint and static keys in this process's environment."""
    before = dict(os.environ)
    with tempfile.TemporaryDirectory(prefix="requorum-s3-") as directory, minio.running(Path(directory)) as server:
        os.environ.update(server.env)
        try:
            yield server
        finally:
            os.environ.clear()
            os.environ.update(before)


def run_case(seed: str, root: Path, versions: tuple[str, ...], s3: minio.Minio) -> Outages:
    """Run one case and return its report."""
    report, rng = Outages(cases=1), Random(seed)
    version, size, first = rng.choice(versions), rng.choice((1, 1, 3)), rng.choice(FIRST_COMMANDS)
    etcd_dir, directory = etcds.directory_for(version), root / "cluster"
    (root / "state").mkdir(parents=True)
    cluster = clusters.Cluster(directory, etcd_dir, members.write_configs(directory, size, etcd_dir, "prod"))
    site = Site(cluster, Requorum(root / "state", more={}, in_process=True))
    outage = Outage(site=site, traits=[version, f"{size} members", first])
    operator = Operator(outage=outage)
    try:
        _back_up(outage, rng, s3)
        _damage(outage, rng)
        (fleet := root / "fleet.yaml").write_text(
            f"fleet: test\nclusters:\n- {{name: prod, inventory: {cluster.inventory}}}\n"
        )
        where = ("-f", fleet) if first.startswith("fleet") else site.hosts
        operator.follow([*first.split(), *map(str, where), *outage.given])
        _audit(outage, operator)
    except Exception as err:
        kind, what = err.args if isinstance(err, Finding) else ("errors", traceback.format_exc())
        setattr(report, kind, 1)
        case, said = ", ".join(outage.traits), "\n".join(operator.said)
        report.findings.append({"seed": seed, "case": case, "kind": kind, "what": what, "said": said})
    finally:
        site.requorum.kill_all()
        cluster.kill()
        members.kill_processes_under(root)
    report.commands, report.supplied = operator.commands, operator.supplied
    report.traits.update(set(outage.traits))
    return report


def _back_up(outage: Outage, rng: Random, s3: minio.Minio) -> None:
    """Run the cluster, and take backups with different keys to different stores."""
    site, root = outage.site, outage.site.cluster.root.parent
    for member in site.cluster.members:
        site.cluster.set(member, heartbeat_interval="50", election_timeout="500")
    if rng.random() < 0.6:  # as in an old cluster, no WAL reaches back to an empty store
        outage.traits.append("began with a restore")
        restores.run_and_restore(site.cluster.members, site.cluster.etcd_dir, root / "before", 1, "prod")
        shutil.rmtree(root / "before")
    site.cluster.start()
    stores = rng.sample([str(root / "near"), str(root / "far"), f"s3://{s3.bucket()}/etcd"], rng.choice((1, 2, 2)))
    keys = [new_key(root / name) for name in ("key1", "key2")]
    site.configure(stores=stores)
    for number in range(rng.choice((1, 2, 3))):
        chosen = stores if not number else rng.sample(stores, rng.randint(1, len(stores)))
        encrypt = rng.choice([(), keys[0][0], keys[0][0], keys[1][0]])
        _, outage.kept = site.back_up(*encrypt, *(word for store in chosen for word in ("--store", store)))
        outage.traits += ["encrypted"] if encrypt else []
    site.write(rng.choice((0, 5)))
    outage.withheld = [decrypt[1] for _, decrypt in rng.sample(keys, 2)]
    if rng.random() < 0.3:
        outage.given += ["--identity", str(outage.withheld.pop())]
    if len(stores) > 1 and rng.random() < 0.3:
        outage.traits.append("a store only on the command line")
        site.configure(stores=stores[:1])
        outage.given += ["--store", stores[1]]
    for store in stores:
        if rng.random() < 0.35:
            outage.traits.append("S3 unreachable" if store.startswith("s3:") else "store not mounted")
            outage.take_away(store, mount_point=rng.random() < 0.5)


def _damage(outage: Outage, rng: Random) -> None:
    site, (kind,) = outage.site, rng.choices([*DAMAGE], [*DAMAGE.values()])
    outage.traits.append(kind)
    revision = site.cluster.revision()
    wait_until(lambda: min(map(clusters.db_revision, site.cluster.members)) >= revision, "every db has every write")
    site.cluster.kill()
    for number, member in enumerate(site.cluster.members):
        if kind in _WIPED or (kind == "one WAL left" and number):
            shutil.rmtree(member.data_dir)
        elif kind in ("dbs gone", "one WAL left"):
            damage.db_and_snaps_gone(member.data_dir, rng)
        elif kind == "WALs gone":
            damage.wal_gone(member.data_dir, rng)
    if kind in ("came back empty", "empty, then cut"):
        site.cluster.start()
    if kind == "empty, then cut":
        site.cluster.kill()
    if kind not in _WIPED:
        outage.kept = site.keys


@dataclass(kw_only=True)
class Operator:
    """An operator who reads only the first entry of ``next``, and the name that a confirmation asks for."""

    outage: Outage
    said: list[str] = field(default_factory=list)
    supplied: Counter[str] = field(default_factory=Counter)
    commands: int = 0
    promised_no_loss: bool = True
    _name: str = "unknown"

    def follow(self, args: list[str]) -> None:
        """Run commands until one has recovered the cluster. Raises Finding."""
        self.promised_no_loss = args[0] != "recover"
        for _ in range(MAX_COMMANDS):
            code, document, steps = self._type(args)
            rows = document.get("clusters", [])
            if document.get("schema") == "requorum/Recovery/v1" or (rows and rows[0]["state"] == "recovered"):
                return
            if not steps:
                raise Finding("dead_ends", "no command is suggested")
            if code == 4 and steps[0]["argv"][1:] == args:
                raise Finding("dead_ends", "the refused command is suggested again")
            self.promised_no_loss &= not steps[0]["can_lose_data"]
            args = self._supply(steps[0])
        raise Finding("dead_ends", f"{MAX_COMMANDS} suggested commands did not recover the cluster")

    def _supply(self, step: dict) -> list[str]:
        """Provide what a suggestion needs, and return its arguments."""
        args, needs, outage = step["argv"][1:], step["needs"], self.outage
        self.supplied.update([needs] if needs else [])
        if needs == "key" and outage.withheld:
            args[args.index("FILE")] = str(outage.withheld.pop())
        elif needs == "store" and outage.away:
            outage.bring_back()
        elif needs == "choice" and "ID" in args:  # take the source that a survey with these options lists first
            position = args.index("--source")
            survey = self._type(["survey", "--verify", *args[1:position], *args[position + 2 :]])[1]
            args[position + 1] = survey["verdict"]["sources"][0]["id"]
        elif needs:
            raise Finding("dead_ends", f"nothing is left to supply for '{needs}'")
        return args

    def _type(self, args: list[str]) -> tuple[int, dict, list[dict]]:
        """Run a command, and return its exit code, its report and its suggestions."""
        name = " ".join(args[:2]) if args[0] == "fleet" else args[0]
        for _ in range(2):
            confirm = {"fleet recover": "test", "fleet approve": "prod"}.get(name, self._name)
            yes = ("--yes", "--confirm", confirm) if name in _CONFIRMED else ()
            words = ("--log-json", *args, *yes, "-o", "json")
            ended = self.outage.site.requorum(*words, code=(*range(9), errors.INTERRUPTED), answers=True)
            if ended.code == errors.INTERRUPTED:  # the command runs in this process, and took the campaign's signal
                raise KeyboardInterrupt
            events = [json.loads(line) for line in ended.err.splitlines()]
            error = next((event for event in events if event["event"] == "error"), {})
            if error.get("code") != "not-confirmed" or not (asked := re.search(r"--confirm ([\w-]+)", error["hint"])):
                break
            self._name = asked[1]
        document = json.loads(ended.out or "{}")
        row = next(iter(document.get("clusters", [])), {})
        steps = (error or row or document).get("next", [])
        self.commands += 1
        self.said.append(f"$ requorum {shlex.join(args)}  [exit {ended.code}]")
        texts = (error.get("message"), error.get("hint"), (row or document.get("verdict") or document))
        self.said += [f"    {text}" for text in texts[:2] if text]
        self.said += [f"    {texts[2]['summary']}"] if isinstance(texts[2], dict) and "summary" in texts[2] else []
        self.said += [f"    next ({step['needs']}): {shlex.join(step['argv'])}" for step in steps[:1]]
        return ended.code, document, steps


def _audit(outage: Outage, operator: Operator) -> None:
    """Compare what each member serves with the acknowledged writes."""
    for member in outage.site.cluster.members:
        with contextlib.closing(Gateway(member.client_url)) as gateway:
            served = {stored.key for stored in gateway.read_all("/history/") if stored.value == stored.key}
        if lost := outage.kept - served:
            raise Finding("lost_writes", f"{member.name} lacks {len(lost)} writes that a disk or a backup had")
        if operator.promised_no_loss and outage.site.keys - served:
            raise Finding("false_claims", "writes were lost, although no suggestion could lose data")
