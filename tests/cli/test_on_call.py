"""The interactive ``on-call`` guide on a real terminal."""

import json
import re
import shutil
import socket
import subprocess
from dataclasses import dataclass
from urllib.parse import urlsplit

import pyrage
import pytest
import yaml

from lab.programs import run
from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway
from tests.features.fleet.recovery_site import lost_writes
from tests.limits import scaled_timeout

from . import clusters
from .clusters import Cluster
from .history import b64, write
from .process import Requorum, argv
from .terminal import Terminal, dialogue
from .wording import lacks

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


STOP = ("Press Enter to look again", "stop")
MAX_QUESTIONS = 12


@dataclass
class Followed:
    """A finished on-call: its exit code, its rows, and the row of each question."""

    code: int
    rows: list[str]
    questions: list[int]

    @property
    def commands(self):
        return [row.split()[2] for row in self.rows if row.startswith("$ requorum ")]

    def __str__(self):
        return "\n".join(self.rows)


def follow(requorum, site, *, replies=None, by_hand=None):
    """Run one on-call in an 80 by 24 terminal, and agree to every offer.

    ``replies`` has the answer to each question that contains a key. ``by_hand`` gets the screen when the guide waits.
    """
    questions, answered = [], 0
    with Terminal(argv("on-call", "-i", site.inventory), requorum.env) as terminal:
        while terminal.read(scaled_timeout(90)):
            rows = terminal.lines
            if len(rows) <= answered or not re.search(r'(\]|\)|"|continue): $', rows[-1]):
                continue
            answered = len(rows)
            questions.append(answered)
            assert len(questions) <= MAX_QUESTIONS, "\n".join(rows)
            terminal.type(reply_to(rows, replies or {}, by_hand))
        code, rows = terminal.end()
    print("\n".join(rows))
    return Followed(code, rows[:-1], questions)


def reply_to(rows, replies, by_hand):
    question = rows[-1]
    for key, reply in replies.items():
        if key in question:
            return reply() if callable(reply) else reply
    if STOP[0] in question:
        assert by_hand, "\n".join(rows)
        return by_hand("\n".join(rows)) or ""
    if name := re.search(r"name \((\S+)\)", question):
        return name[1]
    return "y" if "[y/N]" in question else ""


def assert_short(followed):
    assert followed.questions[0] <= 24, followed
    assert len(followed.rows) <= 60, followed


def consent(name: str) -> list[tuple[str, str]]:
    """Return the prompts and answers that confirm a recovery."""
    return [("Begin the recovery?", "y"), (") to continue", name)]


def test_guides_a_full_recovery_and_shows_each_command(requorum: Requorum, one: Cluster) -> None:
    """The prompt repeats after a wrong path."""
    clusters.corrupt_wal(one.first)
    script = [("Inventory or hosts", "/no/such.yaml"), ("Inventory or hosts", str(one.inventory)), ("Recover the", "y")]
    code, shown = dialogue(requorum, ["--on-call"], *script, *consent(one.confirm))
    assert code == 0, shown
    typed = [line for line in shown.splitlines() if line.startswith("$ ")]
    assert typed == [f"$ requorum {words} -i {one.inventory}" for words in ("survey --verify", "recover", "check")]
    assert [shown.count(label) for label in ("cause: ", "verdict: ", "loss: ", "keeps: ")] == [1, 1, 1, 1]
    assert "keeps: " in shown.partition("Recover the")[0]
    assert f"run {requorum.run_name()} is done; the old data is still on disk:" in shown
    assert shown.splitlines()[-1].startswith("Done.")
    assert one.revision() > 100


def test_unreachable_host_must_be_confirmed_as_powered_off(requorum: Requorum, three: Cluster) -> None:
    """Nothing changes with the default answer or without a terminal."""
    three.inventory.write_text(f"{three.inventory.read_text()}    address: 127.0.0.1\n    port: 1\n")
    words, before = ["on-call", "-i", three.inventory], (three.disks(), three.configs())
    requorum(*words, code=4)
    code, shown = dialogue(requorum, words, ("is powered off and will stay off?", ""), STOP)
    assert (code, (three.disks(), three.configs())) == (4, before)
    assert "m3: unreachable: ssh" in shown
    assert lacks(shown, "no db")
    script = ("will stay off?", "y"), ("Recover the", "y"), *consent(three.confirm), ("gone or reinstalled?", "off")
    code, shown = dialogue(requorum, words, *script)
    assert code == 3, shown
    assert shown.count("WAL term/index") == 1
    assert shown.splitlines()[-1].startswith("Done.")
    assert three.revision() > 100


def test_waits_while_no_host_can_be_reached(requorum, one):
    reachable = one.inventory.read_text()
    one.inventory.write_text(f"{reachable}    address: 127.0.0.1\n    port: 1\n")
    assert follow(requorum, one, by_hand=lambda _: "stop").code == 5
    followed = follow(requorum, one, by_hand=lambda _: one.inventory.write_text(reachable) and "")
    assert (followed.code, followed.commands) == (0, ["survey", "recover", "check"]), followed


def test_a_recovery_that_would_be_refused_is_not_offered(requorum: Requorum, one: Cluster) -> None:
    """Looking again without the fix changes nothing. After the fix, the same on-call recovers the cluster."""
    one.set(one.first, force_new_cluster="true")
    code, shown = dialogue(requorum, ["on-call", "-i", one.inventory], (STOP[0], ""), STOP)
    assert (code, "The problem remains." in shown) == (4, True), shown
    assert lacks(shown, "Recover the")

    def remove_the_setting(_screen):
        one.replace_in_config(one.first, "force-new-cluster: true\n", "")

    assert follow(requorum, one, by_hand=remove_the_setting).code == 0
    assert one.revision() > 100


@pytest.mark.root
@pytest.mark.parametrize("command", ["on-call", "recover"])
def test_full_disk_is_reported_before_any_prompt(requorum: Requorum, one: Cluster, command: str) -> None:
    directory = one.first.directory
    saved = shutil.copytree(directory, one.root / "saved")
    one.mount_tmpfs(directory, "size=100m")
    shutil.copytree(saved, directory, dirs_exist_ok=True)
    code, shown = dialogue(requorum, [command, "-i", one.inventory], *([STOP] if command == "on-call" else []))
    assert code == 1, shown
    assert "free up space" in shown
    assert not (requorum.state / "runs").exists()


def test_asks_for_a_backup_if_no_disk_has_data(requorum: Requorum, one: Cluster) -> None:
    shutil.rmtree(one.data)
    script = [("newest backup", "/no/such.db"), ("newest backup", str(one.saved)), ("Recover the", "y")]
    code, shown = dialogue(requorum, ["on-call", "-i", one.inventory], *script, *consent("solo-00000000"))
    assert code == 3, shown
    assert f"rebuild from snapshot {one.saved}" in " ".join(shown.split())
    assert "m1 has no data to set aside" in " ".join(shown.split())
    assert lacks(shown, "will now be set aside")
    assert "the rebuilt members had no data to set aside" in " ".join(shown.split())
    assert lacks(shown, "is still on disk:")
    assert one.revision() > 100


def test_a_key_that_opens_no_backup_is_rejected_and_forgotten(requorum, one):
    shutil.rmtree(one.data)
    right, wrong = (pyrage.x25519.Identity.generate() for _ in range(2))
    backup = one.root / "backup.db.age"
    backup.write_bytes(pyrage.encrypt(one.saved.read_bytes(), [right.to_public()]))
    for name, key in (("right.key", right), ("wrong.key", wrong)):
        (one.root / name).write_text(f"{key}\n")
    keys = (str(one.root / name) for name in ("typo.key", "wrong.key", "right.key"))
    followed = follow(requorum, one, replies={"newest backup": str(backup), "private key": lambda: next(keys)})
    assert followed.commands == ["survey", "recover", "check"], followed
    asked, _, ran = str(followed).partition("$ requorum recover")
    assert (asked.count("that file opens no backup"), "typo.key" in ran, "wrong.key" in ran) == (2, False, False)


def test_offers_to_resume_an_unfinished_run(requorum: Requorum, one: Cluster) -> None:
    """No second run starts, although the first has left the data dir empty."""
    clusters.corrupt_wal(one.first)
    requorum.killed_at("done", "set-aside", 1, "recover", "-i", one.inventory, *one.yes)
    code, shown = dialogue(requorum, ["on-call", "-i", one.inventory], ("Resume the run?", "y"))
    assert code == 0, shown
    assert f"$ requorum resume {requorum.run_name()}" in shown
    assert lacks(shown, "verdict: ")


def test_offers_replacement_if_quorum_is_intact(requorum: Requorum, three: Cluster) -> None:
    broken = clusters.most_lagging(three)
    clusters.corrupt_wal(broken)
    three.running += cluster.start([member for member in three.members if member != broken], three.etcd_dir)
    code, shown = dialogue(
        requorum, ["on-call", "-i", three.inventory], ("Replace the member?", "y"), (") to continue", three.confirm)
    )
    assert code == 3, shown  # the other members still have initial-cluster-state: new
    assert f"$ requorum member replace {broken.name}" in shown
    replacement = " ".join(shown.partition("$ requorum member replace")[2].split())
    assert f"{broken.name} (the WAL is damaged) will be removed" in replacement
    assert lacks(replacement, "verdict: "), shown


def test_a_lone_member_that_has_cut_its_wal_is_fenced_and_recovered(requorum, one):
    """It elects itself, which proves nothing, and its db is the only source."""
    revision = requorum.json("survey", "-i", one.inventory)["survey"]["members"][0]["db"]["revision"]
    with one.wal.open("r+b") as wal:
        wal.seek(4096)
        wal.write(bytes(1024))
    one.start()
    followed = follow(requorum, one)
    assert followed.code in (0, 3), followed
    assert followed.commands == ["survey", "fence", "recover", "check"]
    assert lacks(str(followed), "Number of the source")
    assert one.revision() >= revision
    assert_short(followed)


def test_damaged_wals_on_every_member_fit_the_screen(requorum, three):
    for member in three.members:
        clusters.corrupt_wal(member)
    followed = follow(requorum, three)
    assert (followed.code in (0, 3), followed.commands) == (True, ["survey", "recover", "check"]), followed
    assert_short(followed)


@pytest.mark.parametrize("kept", ["forced", "majority"])
def test_a_stopped_forced_member_is_offered_beside_the_majority(requorum, three, kept):
    three.start()
    write(three, "shared", 40)
    three.kill()
    forced = three.members[2]
    three.set(forced, force_new_cluster="true")
    three.running += cluster.start([forced], three.etcd_dir)
    three.replace_in_config(forced, "force-new-cluster: true\n", "")
    gateway = Gateway(forced.client_url)
    for number in range(10):
        gateway.call("/v3/kv/put", {"key": b64(f"/forced/{number}"), "value": b64("x")})
    gateway.close()
    three.kill()
    three.running += cluster.start(three.members[:2], three.etcd_dir)
    write(three, "majority", 5)
    three.kill()

    report = requorum.json("survey", "--verify", "-i", three.inventory)
    ids = [source["id"] for source in report["verdict"]["sources"]]
    (other,) = report["verdict"]["divergent_sources"]
    assert (report["verdict"]["kind"], other.startswith(forced.name)) == ("rebuild", True)
    assert other in requorum("survey", "--verify", "-i", three.inventory, code=(0, 3)).out

    followed = follow(
        requorum, three, replies={"Number of the source": str(ids.index(other) + 1) if kept == "forced" else "1"}
    )
    assert followed.code in (0, 3), followed
    assert f"({forced.name}): 10 keys" in str(followed)
    gateway = Gateway(three.first.client_url)
    found = gateway.call("/v3/kv/range", {"key": b64("/forced/"), "range_end": b64("/forced0"), "count_only": True})
    gateway.close()
    assert found.get("count") == ("10" if kept == "forced" else None)
    assert ("--source" in str(followed).partition("$ requorum recover")[2][:20]) == (kept == "forced")


def test_a_stopped_member_is_started_by_hand_while_the_guide_waits(requorum, three):
    stopped = clusters.most_lagging(three)
    three.running += cluster.start([member for member in three.members if member != stopped], three.etcd_dir)

    def start(screen):
        assert f"to start {stopped.name}" in " ".join(screen.split())
        three.launch(stopped)

    followed = follow(requorum, three, by_hand=start)
    assert (followed.code, followed.commands) == (3, ["survey", "check"]), followed
    assert lost_writes(three) == []


def test_a_host_that_is_gone_loses_its_member(requorum, three):
    three.running += cluster.start(three.members[:2], three.etcd_dir)
    three.inventory.write_text(f"{three.inventory.read_text()}    address: 127.0.0.1\n    port: 1\n")
    waited = follow(requorum, three, replies={"gone or reinstalled": "off"}, by_hand=lambda _: "stop")
    assert (waited.code, waited.commands) == (1, ["survey"]), waited
    followed = follow(requorum, three, replies={"gone or reinstalled": "gone"})
    assert (followed.code, followed.commands) == (3, ["survey", "member", "check"]), followed
    listed = run([three.etcd_dir / "etcdctl", f"--endpoints={three.first.client_url}", "member", "list"]).stdout
    assert len(listed.splitlines()) == 2
    assert_short(followed)


def test_only_silent_members_without_a_listed_host_are_removed(requorum, three):
    three.running += cluster.start(three.members, three.etcd_dir)
    etcdctl = [three.etcd_dir / "etcdctl", f"--endpoints={three.first.client_url}", "member"]
    add = [*etcdctl, "add", "m4", "--learner", "--peer-urls=http://127.0.0.1:1"]
    assert any(subprocess.run(add, capture_output=True).returncode == 0 for _ in attempts(30, 0.5))
    listed = yaml.safe_load(three.inventory.read_text())
    del listed["hosts"]["m3"]
    three.inventory.write_text(yaml.safe_dump(listed))
    for command in ("survey", "check"):
        (step, *_) = requorum.json(command, "-i", three.inventory, code=(0, 1, 2, 3))["next"]
        assert (step["argv"][1:3], step["needs"]) == (["member", "replace"], "host")
    assert follow(requorum, three).commands == ["survey", "member", "check"]
    assert len(run([*etcdctl, "list"]).stdout.splitlines()) == 3


def test_a_copied_data_dir_is_replaced_after_the_recovery(requorum, three):
    clone = clusters.most_lagging(three)
    shutil.rmtree(clone.data_dir)
    shutil.copytree(next(member for member in three.members if member != clone).data_dir, clone.data_dir)
    followed = follow(requorum, three)
    assert (followed.code, followed.commands) == (3, ["survey", "recover", "member", "check"]), followed
    assert lost_writes(three) == []


def test_a_copy_that_serves_in_place_of_its_original_is_fenced(requorum, three):
    copy, original = three.members[1:]
    shutil.rmtree(copy.data_dir)
    shutil.copytree(original.data_dir, copy.data_dir)
    three.running += cluster.start(three.members[:2], three.etcd_dir)
    etcdctl = [three.etcd_dir / "etcdctl", f"--endpoints={three.first.client_url}"]
    run([*etcdctl, "put", "late", "kept"])
    followed = follow(requorum, three)
    assert run([*etcdctl, "get", "late"]).stdout.split() == ["late", "kept"]
    assert followed.commands[:3] == ["survey", "fence", "recover"], followed
    assert "cause: m2: the disk is a copy" in str(followed)
    assert lost_writes(three) == []


def test_a_rollback_is_followed_by_a_new_recovery(requorum, one):
    clusters.corrupt_wal(one.first)
    requorum.killed_at("done", "set-aside", 1, "recover", "-i", one.inventory, *one.yes)
    followed = follow(requorum, one, replies={"Resume the run?": "n"})
    assert (followed.code, followed.commands) == (0, ["survey", "rollback", "recover", "check"]), followed
    assert one.revision() > 100


def test_a_run_without_a_powered_off_host_is_resumed(requorum, three):
    clusters.corrupt_wal(three.first)
    three.inventory.write_text(f"{three.inventory.read_text()}    address: 127.0.0.1\n    port: 1\n")
    requorum.killed_at("done", "set-aside", 1, "recover", "-i", three.inventory, "--powered-off", "m3", *three.yes)
    followed = follow(requorum, three, replies={"gone or reinstalled": "off"})
    assert followed.commands == ["survey", "resume", "check"], followed


def test_a_run_is_undone_if_etcd_starts_before_the_fence(requorum, one):
    requorum.killed_at("done", "lock", 1, "recover", "-i", one.inventory, *one.yes)
    one.running += cluster.start(one.members, one.etcd_dir)
    followed = follow(requorum, one)
    assert followed.commands == ["survey", "resume", "rollback", "check"], followed
    assert one.revision() > 100


def test_a_run_that_fails_is_resumed_after_the_fix(requorum, one):
    """The guide still holds the run's locks, but must not wait for itself."""
    address = urlsplit(one.first.client_url)
    with socket.socket() as rival:
        rival.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)

        def take_the_port():
            rival.bind((address.hostname, address.port))
            rival.listen()
            return one.confirm

        followed = follow(requorum, one, replies={"to continue": take_the_port}, by_hand=lambda _: rival.close())
    assert (followed.code, followed.commands) == (0, ["survey", "recover", "resume", "check"]), followed
    assert one.revision() > 100


def test_undecided_verdict_has_no_default_source(requorum: Requorum, three: Cluster) -> None:
    """Each disk was restored as a separate cluster."""
    for member in three.members:
        shutil.rmtree(member.data_dir)
        run([three.etcd_dir / "etcdutl", "snapshot", "restore", three.saved, "--data-dir", member.data_dir])
    words, before = ["on-call", "-i", three.inventory], three.configs()
    assert dialogue(requorum, words, ("newest backup", ""), ("Number of the source", ""))[0] == 4
    code, shown = dialogue(
        requorum, words, ("newest backup", ""), ("Number of the source", "2"), ("Begin the recovery?", "n")
    )
    assert (code, three.configs()) == (4, before)
    assert "--source 'm2: bare db'" in shown


def test_recovery_ends_by_offering_to_replace_a_member_that_stays_fenced(requorum, three):
    """A member with a copy of another member's disk does not rejoin automatically."""
    clone = clusters.most_lagging(three)
    shutil.rmtree(clone.data_dir)
    shutil.copytree(next(member for member in three.members if member != clone).data_dir, clone.data_dir)
    replacement = (f"Replace {clone.name} now? [y/N]", "y"), (") to continue", three.confirm)
    code, shown = dialogue(requorum, ["recover", "-i", three.inventory], *consent(three.confirm), *replacement)
    assert code == 3, shown
    assert f"{clone.name} stays fenced until it is replaced: " in shown
    assert lost_writes(three) == []


def test_the_offered_replacement_knows_which_hosts_are_powered_off(requorum, etcd_dir, tmp_path):
    five = clusters.crash(tmp_path / "five", 5, etcd_dir, "five", 100)
    try:
        clone = clusters.most_lagging(five)
        original, *_, off = (member for member in five.members if member != clone)
        shutil.rmtree(clone.data_dir)
        shutil.copytree(original.data_dir, clone.data_dir)
        replacement = (f"Replace {clone.name} now? [y/N]", "y"), (") to continue", five.confirm)
        words = "recover", "-i", five.inventory, "--powered-off", off.name
        code, shown = dialogue(requorum, words, *consent(five.confirm), *replacement)
        assert code == 3, shown
        plans = [json.loads(path.read_text()) for path in requorum.state.glob("runs/*/plan.json")]
        assert [off.name in plan["powered_off"] for plan in plans] == [True, True]
    finally:
        five.end()


@pytest.mark.root
def test_survey_marks_the_recovery_as_blocked_on_a_full_disk(requorum, one):
    directory = one.first.directory
    saved = shutil.copytree(directory, one.root / "saved")
    one.mount_tmpfs(directory, "size=100m")
    shutil.copytree(saved, directory, dirs_exist_ok=True)
    assert requorum.json("survey", "--verify", "-i", one.inventory)["next"][0]["needs"] == "repair"
