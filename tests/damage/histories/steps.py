"""The steps of a history, and the rules that each one checks.

Every write has its own key, so a set of keys describes a state of the cluster.

A case ends at the first of these rules that it breaks:

- After a disaster, each member has every acknowledged write that was shipped on the live timeline, and no write of an
  abandoned one.
- ``backup list``, ``survey`` and ``restore`` name the same latest state, and the verdict is not undecided.
- On a wiped cluster, ``backup archive`` and ``backup create`` fail with ``store-other-cluster``. ``check`` is critical
  until the operator decides, and no longer.
- No prune deletes the last backup from before a wipe.
- Every other command succeeds, except that a prune may refuse, and a shipment to an absent store may fail.
"""

import base64
import contextlib
import json
import time
import uuid
from datetime import datetime

from requorum.base.runtime import polling
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, b64
from tests.cli.process import finding_codes
from tests.damage.histories.machines import DONE_OR_FAILED, Finding, Machines
from tests.features.backups.archiving import Archived
from tests.features.backups.recovery_site import namespace, new_key
from tests.field.operator import printed_commands
from tests.limits import scaled_timeout

INTERVAL_SECONDS = 2
OTHER_CLUSTER = "store-other-cluster"
SETUP_DANGERS = {"hazardous-setting", "known-etcd-bugs"}
"""These make ``check`` critical in any case: the members skip fsync, and some run old releases."""
MAX_HEARTBEATS = 1000
"""The highest revision that a wiped cluster is made to pass. A restore's revision bump is out of reach."""


class History:
    """A cluster, its store, and what its client knows.

    - ``live``: the acknowledged writes of the live timeline
    - ``shipped``: those of them that a command has reported as stored
    - ``backups``: the writes in each backup that the operator took, by ID
    - ``before_wipes``: the ID of the last backup before each wipe
    """

    def __init__(self, root, etcd_dir):
        self.root, self.etcd_dir, self.machines = root, etcd_dir, Machines(root)
        self.live, self.shipped, self.backups, self.before_wipes = set(), set(), {}, set()
        self.identities, self.followers = [], []
        self.operators = self.stores = 1
        self.disasters = 0
        self.site = None

    def close(self):
        self.machines.kill_all()
        if self.site:
            self.site.kill()
        cluster.kill_processes_under(self.root)

    # -- steps

    def set_up(self, members, archivers, follow, kubernetes=False):
        """Start the cluster. With ``follow``, the archivers run until the history ends."""
        timeouts = {"heartbeat-interval": 20, "election-timeout": 100} if members == 1 else {}
        self.settings, self.kubernetes = timeouts, kubernetes
        self.site = Archived.start(self.root / "cluster", self.etcd_dir, members, **timeouts)
        self.configs = {member: member.config.read_text() for member in self.site.members}
        self._install_kubernetes()
        self.archivers = [f"archiver-{number + 1}" for number in range(archivers)]
        self._new_key()
        self._mount("volume")
        self._write_inventory()
        self.write(5)
        if follow:
            words = ("backup", "archive", "--follow", "--every", f"{INTERVAL_SECONDS}s")
            self.followers = [self.machines.start(name, *words) for name in self.archivers]

    def write(self, count):
        self.site.write(count)
        self.live |= {write.key for write in self.site.writes[len(self.site.writes) - count :]}

    def ship(self, at_once=False):
        """Ship from the next archiver or from all at once, or wait for those that keep running."""
        if self.followers:
            self._wait_for_shipments(time.time())
        elif at_once:
            for command in [self.machines.start(name, "backup", "archive") for name in self.archivers]:
                self.machines.finish(command)
        else:
            self.machines.run(self._next_archiver(), "backup", "archive")
        self.shipped = set(self.live)

    def back_up(self):
        self._stored(self.machines.run(self._next_archiver(), "backup", "create").report)

    def wrong_clock(self, command, clock):
        self.machines.run(self._next_archiver(), "backup", command, clock=clock)
        self.shipped = set(self.live)

    def prune(self, keep):
        """Prune. A refusal is allowed, because it loses nothing."""
        protected = self.before_wipes & self._backup_ids()
        result = self._run("backup", "prune", "--keep-last", keep, "--keep-archive", "1s", codes=(0, 3, 4))
        if deleted := protected - self._backup_ids():
            raise Finding("pruned", f"{min(deleted)} was the last backup before a wipe", result)

    def change_key(self):
        """Replace the recipient, allow the archivers two intervals, and take a backup."""
        self._new_key()
        self._wait_for_shipments(time.time() + 2 * INTERVAL_SECONDS)
        self.write(1)
        self.back_up()

    def copy_and_lose_store(self, copies):
        target = self.root / f"mount-{self.stores + 1}/store"
        self._mount("volume", self.stores + 1)
        for _ in range(copies):
            self.write(2)
            self.ship()
            self._run("backup", "copy", "--to", target)
        self._mount("failing")
        self.stores += 1
        self._write_inventory()

    def store_outage(self, away):
        with self._store_away(away):
            self.write(3)
            if self.followers:
                for _ in range(2):  # the first round may have begun before the writes
                    self._wait_for_rounds("ended a round", lambda _: True)
            else:
                self.machines.run(self._next_archiver(), "backup", "archive", codes=DONE_OR_FAILED)

    def restore_older(self, age, away, then):
        """Restore a backup that lacks later writes. If the store is ``away``, the step ``then`` records that."""
        if not self._older_backups():
            self.back_up()
        self.write(2)
        self.ship()
        candidates = self._older_backups()
        source = backup = candidates[-1 - age % len(candidates)]
        if away:
            source = self.root / f"download-{self.machines.commands}/snapshot.db"
            self._run("backup", "get", backup, source.parent, *self._all_keys())
        self.undo = (set(self.live), set(self.shipped))
        with self._store_away(away):
            result = self._run("restore", source, *self._all_keys(), *self._yes())
        self.last_run = result.report["run"]
        self._audit(self.backups[backup], self.backups[backup], result)
        self.shipped = set(self.live)
        if away:
            getattr(self, then)()

    def roll_back(self, away, then):
        """Roll back the last ``restore_older``. If the store is ``away``, the step ``then`` records that."""
        live, self.shipped = self.undo
        with self._store_away(away):
            result = self._run("rollback", self.last_run, "--discard-writes", len(self.live - live), *self._yes())
        self._audit(live, live, result)
        if away:
            getattr(self, then)()

    def lose_disks(self, command, new_machine):
        listing, survey = self._disaster(new_machine)
        yes = ("--yes", "--confirm", survey.report["verdict"]["cluster"])
        latest = ("restore", "latest", *self.identities[-1])
        if command == "recover":
            restore = self._run(*latest, "--dry-run")
            result = self._run("recover", *self._all_keys(), *yes)
        else:
            restore = result = self._run(*latest, *yes)
        self._audit(self.shipped, self.live, result)
        _require_agreement(listing, survey, restore)
        self._recovered(result)

    def wipe(self, first_token, overtakes, prunes, decision, new_machine):
        """Let the cluster come back empty, and follow the printed command that contains the word ``decision``."""
        revision = int(self.site.call("kv/range", key=b64("/"))["header"]["revision"])
        listing, survey = self._disaster(new_machine)
        self.before_wipes.add(listing.report["latest"])
        live, self.live = self.live, set()
        self._bootstrap(first_token)
        self.write(revision + 10 if overtakes and revision < MAX_HEARTBEATS else 2)
        refusal = self._require_refusals()
        if prunes:
            self.prune(1)
        self._require_check(critical=True)
        advice = next((words for words in printed_commands(refusal.err) if decision in words), None)
        if not advice:
            raise Finding("advice", f"no printed command contains `{decision}`", refusal)
        if decision == "restore":
            result = self._run(*advice, *self._all_keys(), *self._yes())
            self._audit(self.shipped, live, result)
            _require_agreement(listing, survey, result)
            self._recovered(result)
        else:
            self._stored(self._run(*advice).report)
        self.ship()
        self._require_check(critical=False)
        if prunes:
            self.prune(1)

    # -- the operator and the archivers

    def _run(self, *words, **options):
        return self.machines.run(f"operator-{self.operators}", *words, **options)

    def _yes(self):
        return "--yes", "--confirm", self._run("survey").report["verdict"]["cluster"]

    def _all_keys(self):
        return [word for option in self.identities for word in option]

    def _new_key(self):
        (_, recipient), identity = new_key(self.root / f"key-{len(self.identities) + 1}")
        self.identities.append(identity)
        _replace(self.root / "recipients.txt", f"{recipient}\n")

    def _write_inventory(self):
        _replace(self.root / "requorum.yaml", self._inventory_of(self.site))

    def _inventory_of(self, site):
        hosts = site.inventory.read_text().partition("backups:")[0]
        settings = {"stores": [str(self._store)], "recipients": ["recipients.txt"], "archive": {"every": "1h"}}
        return f"{hosts}backups: {json.dumps(settings)}\n"

    def _next_archiver(self):
        self.archivers.append(self.archivers.pop(0))
        return self.archivers[-1]

    def _wait_for_shipments(self, moment):
        def is_complete(shipped):
            until = shipped["store"] == str(self._store) and shipped["complete_at"]
            return until and datetime.fromisoformat(until).timestamp() >= moment

        self._wait_for_rounds("shipped", is_complete)

    def _wait_for_rounds(self, description, condition):
        """Wait until each running archiver reports a new round that meets a condition."""
        for follower, known in [(follower, len(follower.result.reports)) for follower in self.followers]:
            for _ in polling.attempts(scaled_timeout(20), 0.2):
                if any(condition(report["stores"][0]) for report in follower.result.expect([None]).reports[known:]):
                    break
            else:
                raise Finding("archiver", f"a running archiver never {description}", follower.result)

    # -- the store

    @property
    def _store(self):
        return self.root / f"mount-{self.stores}/store"

    def _mount(self, kind, number=0):
        """Switch a store atomically, as a mount does: to its volume, or to an empty, missing or failing directory."""
        number = number or self.stores
        target = self.root / f"{kind}-{number}"
        if kind == "failing":
            target.touch()
        else:
            (target if kind == "missing" else target / "store").mkdir(parents=True, exist_ok=True)
        (link := self.root / "mount.new").symlink_to(target)
        link.replace(self.root / f"mount-{number}")

    @contextlib.contextmanager
    def _store_away(self, kind):
        if kind:
            self._mount(kind)
        yield
        if kind:
            self._mount("volume")
            self._wait_for_shipments(time.time() + 2 * INTERVAL_SECONDS)  # an archiver has two intervals to notice

    def _backup_ids(self):
        return {path.parent.name for path in self._store.glob("prod/*/manifest.json")}

    def _older_backups(self):
        return [name for name, keys in self.backups.items() if keys <= self.live and name in self._backup_ids()]

    def _stored(self, backup):
        self.shipped, self.backups[backup["id"]] = set(self.live), set(self.live)

    # -- disasters

    def _disaster(self, new_machine):
        """Erase every disk, and return the results of ``backup list`` and ``survey``."""
        self.site.wipe()
        self.disasters += 1
        self.operators += new_machine
        self._wait_for_rounds("noticed the outage", lambda shipped: shipped["error"])  # the store is now at rest
        return self._run("backup", "list"), self._run("survey", *self._all_keys(), codes=(*DONE_OR_FAILED, 6))

    def _bootstrap(self, first_token):
        """Start an empty cluster, as an installer does. A run has configured the members not to do so themselves."""
        for member in self.site.members:
            first = self.configs[member]
            current = member.config.read_text().replace("cluster-state: existing", "cluster-state: new")
            member.config.write_text(first if first_token else current)
        self.site.running = cluster.start(self.site.members, self.etcd_dir)
        self._install_kubernetes()

    def _install_kubernetes(self):
        """Write a kube-system namespace with a new UID, if the history has Kubernetes."""
        if self.kubernetes:
            value = base64.b64encode(namespace(str(uuid.UUID(int=self.disasters + 1)))).decode()
            self.site.call("kv/put", key=b64("/registry/namespaces/kube-system"), value=value)

    def _recovered(self, result):
        backup = result.report["backup"]
        if not backup or backup["error"]:
            raise Finding("no backup", "the recovered cluster was not backed up", result)
        self._stored(backup)

    # -- rules

    def _audit(self, required, allowed, result):
        """Check that each member has the ``required`` writes and only ``allowed`` ones, and continue from there."""
        self.live = self._audit_site(self.site, required, allowed, result)

    def _audit_site(self, site, required, allowed, result):
        for member in site.members:
            cluster.wait_ready(member, time.monotonic() + cluster.START_SECONDS)
            with contextlib.closing(Gateway(member.client_url, timeout=30)) as gateway:
                answer = gateway.call("/v3/kv/range", {"key": b64("/acked/"), "range_end": b64("/acked0")})
            found = {base64.b64decode(record["key"]).decode() for record in answer.get("kvs", ())}
            if abandoned := found - allowed:
                raise Finding("abandoned writes", f"{member.name} has {len(abandoned)}, from {min(abandoned)}", result)
            if lost := required - found:
                text = f"{member.name} lacks {len(lost)} of {len(required)}, from {min(lost)}"
                raise Finding("lost writes", text, result)
        return found

    def _require_refusals(self):
        """Check that nothing adopts a wiped cluster, and return the last refusal."""
        for command in ("archive", "create"):
            result = self.machines.run(self._next_archiver(), "backup", command, codes=DONE_OR_FAILED)
            codes = [error_code(part) for part in (result.report, *result.report.get("stores", ()))]
            if result.code in (0, 3) or OTHER_CLUSTER not in codes:
                raise Finding("adopted", f"`backup {command}` did not fail with {OTHER_CLUSTER}", result)
        self._wait_for_rounds("refused the wiped cluster", lambda shipped: error_code(shipped) == OTHER_CLUSTER)
        return result

    def _require_check(self, critical):
        result = self._run("check", codes=DONE_OR_FAILED)
        dangers = sorted(set(finding_codes(result.report, "danger")) - SETUP_DANGERS)
        if critical and not (dangers and result.report["state"] == "critical"):
            raise Finding("check", "a wiped cluster is not critical", result)
        if dangers and not critical:
            raise Finding("check", f"still critical after the decision: {', '.join(dangers)}", result)


def _require_agreement(listing, survey, restore):
    """Check that three commands name one state. A survey may reach it from another backup of the same cluster."""
    verdict, latest = survey.report["verdict"], listing.report["latest"]
    if verdict["kind"] != "rebuild":
        raise Finding("undecided", f"the verdict is {verdict['kind']}: {verdict['summary']}", survey)
    manifests = {f"prod/{it['id']}": it["manifest"] for it in listing.report["backups"] if it["manifest"]}
    source, report = verdict["sources"][0], restore.report
    if "--dry-run" in restore.words:
        base, revision = report["source"]["db"], report["source"]["revision"]
    else:
        base, revision = report["restore"]["snapshot"], report["proof"]["revision"] - report["bump"]
    if base != f"prod/{latest}":
        raise Finding("disagreement", f"`backup list` names {latest}, but `restore` {base}", listing, restore)
    cluster_id = manifests.get(source["db"], {}).get("cluster_id")
    if (cluster_id, source["revision"]) != (manifests[base]["cluster_id"], revision):
        text = f"`survey` names revision {source['revision']} from {source['db']}, but `restore` {revision} from {base}"
        raise Finding("disagreement", text, survey, restore)
    periods = listing.report["archive"]["periods"] if listing.report["archive"] else ()
    if manifests[base]["revision"] != revision and all(period["last"] != source["to_index"] for period in periods):
        text = f"`survey` replays to entry {source['to_index']}, but no period of `backup list` ends there"
        raise Finding("disagreement", text, listing, survey)


def error_code(report):
    return (report.get("error") or {}).get("code")


def _replace(path, text):
    """Write a file atomically, because an archiver may be reading it."""
    (new := path.with_suffix(".new")).write_text(text)
    new.replace(path)
