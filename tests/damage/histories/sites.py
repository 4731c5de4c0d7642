"""The steps that take a history to other sites, and the rules that they add.

- A move or a failback brings every shipped write, and the site that was left can no longer back up.
- A drill restores every shipped write, and changes nothing in the store.
- A copy that a script has made never blocks the original. Once it has writes of its own, no command chooses.
"""

import shlex
import socket

from requorum.features.rehearsal import cluster
from tests import suggested
from tests.damage.histories.machines import DONE, DONE_OR_FAILED, Finding
from tests.damage.histories.steps import OTHER_CLUSTER, History, error_code
from tests.features.backups.archiving import Archived

UNDECIDED = "timelines-undecided"
OVER_ANOTHER = "--from-other-cluster"


class Sites(History):
    """``sites`` has the hosts of up to three sites by number, and ``here`` is the number of the live one."""

    def __init__(self, root, etcd_dir):
        super().__init__(root, etcd_dir)
        self.sites, self.here = {}, 0

    def move(self, offset, disks_lost, declared):
        """Restore on another site. A script that does not declare the move gets a warning, whose advice is followed."""
        left, count = self.site, self.site.count
        if disks_lost:
            left.wipe()
        else:
            left.kill()
        self.disasters += 1
        self.site = self._other_site(offset, keep_disks=declared)
        self.here, self.site.count = (self.here + offset) % 3, count
        self._write_inventory()
        restore = "restore", "latest", *["--move"] * declared, *self._all_keys(), *self._yes()
        result = self._run(*restore, codes=DONE_OR_FAILED)
        if result.code not in DONE:
            # Hosts with the data from before an accepted wipe hold another cluster, which is not replaced unasked.
            if not (self.before_wipes and OVER_ANOTHER in result.err):
                raise Finding("exit code", f"`restore latest` exited with {result.code}", result)
            result = self._run(*restore, OVER_ANOTHER)
        self._audit(self.shipped, self.live, result)
        self._recovered(result)
        if not declared:
            self.write(2)
            self.ship()
            self._settle()

    def drill(self, offset):
        spare, before = self._other_site(offset), self._store_files()
        hosts = self._restore_on(spare, "--drill")
        refusal = self._run("backup", "create", *hosts, codes=DONE_OR_FAILED)
        if error_code(refusal.report) != OTHER_CLUSTER or self._store_files() != before:
            raise Finding("drill", "the drill wrote to the store", refusal)
        spare.kill()

    def copy_by_script(self, offset, writes):
        spare = self._other_site(offset)
        hosts = self._restore_on(spare)
        if writes:
            spare.count = 900_000  # the audits reject these keys
            spare.write(writes)
            self._run("backup", "archive", *hosts)
        spare.kill()
        self.write(2)
        self.ship()
        if writes:
            refusal = self._run("restore", "latest", "--dry-run", *self._all_keys(), codes=DONE_OR_FAILED)
            if refusal.code != 4 or "may both be alive" not in refusal.err:
                raise Finding("chosen", "a restore chose between two timelines that may be alive", refusal)
            self._settle()

    def replace_host(self):
        """Give the only member another peer address, and keep its cluster ID."""
        (member,) = self.site.members
        (listed,) = self.site.call("cluster/member/list")["members"]
        with socket.create_server(("127.0.0.1", 0)) as server:
            url = f"http://127.0.0.1:{server.getsockname()[1]}"
        self.site.call("cluster/member/update", ID=listed["ID"], peerURLs=[url])
        self.site.kill()
        member.config.write_text(member.config.read_text().replace(listed["peerURLs"][0], url))
        self.configs[member] = self.configs[member].replace(listed["peerURLs"][0], url)
        self.site.running = cluster.start(self.site.members, self.etcd_dir)
        self.back_up()

    def _other_site(self, offset, *, keep_disks=False):
        self.sites.setdefault(self.here, self.site)
        number = (self.here + offset) % 3
        if number not in self.sites:
            root, size = self.root / f"site-{number}", len(self.site.members)
            self.sites[number] = Archived.configure(root, self.etcd_dir, size, **self.settings)
            self.configs |= {member: member.config.read_text() for member in self.sites[number].members}
        if not keep_disks:
            self.sites[number].wipe()
        return self.sites[number]

    def _restore_on(self, spare, *options):
        """Restore ``latest`` on a spare site, and return the options that select it."""
        (inventory := self.root / "spare.yaml").write_text(self._inventory_of(spare))
        hosts = "-i", inventory
        result = self._run(
            "restore", "latest", *options, *hosts, *self._all_keys(), "--yes", "--confirm", "prod-00000000"
        )
        self._audit_site(spare, self.shipped, self.live, result)
        return hosts

    def _settle(self):
        """Check that three commands report two timelines in the same words, and follow their advice."""
        listing = self._run("backup", "list")
        text = next((it["text"] for it in listing.report["warning_reasons"] if it["code"] == UNDECIDED), None)
        if text is None:
            raise Finding("silent", "`backup list` does not say that two timelines may be alive", listing)
        for command in ("check", "survey"):
            result = self._run(command, codes=DONE_OR_FAILED)
            if any(part not in result.out for part in text.split("; run ")):
                raise Finding(
                    "disagreement", f"`{command}` does not repeat the words of `backup list`", listing, result
                )
        self._stored(self._run(*shlex.split(suggested.commands(text)[0])[1:]).report)

    def _store_files(self):
        return sorted(path for path in self._store.rglob("*") if path.is_file())
