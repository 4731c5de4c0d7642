"""The interactive ``on-call`` guide on a real terminal."""

import shutil

import pytest

from lab.programs import run
from requorum.rehearsal import cluster
from tests.fleet.recovery_site import lost_writes

from . import clusters
from .clusters import Cluster
from .process import Requorum
from .terminal import dialogue
from .wording import lacks

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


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
    assert (shown.count("verdict: "), shown.count("WAL term/index")) == (1, 1)
    assert shown.partition("Recover the")[0].splitlines()[-1].startswith("Loss: ")
    assert f"run {requorum.run_name()} for " in shown
    assert "the old data is still on disk:" in shown
    assert shown.splitlines()[-1].startswith("Done.")
    assert one.revision() > 100


def test_unreachable_host_must_be_confirmed_as_powered_off(requorum: Requorum, three: Cluster) -> None:
    """Nothing changes with the default answer or without a terminal."""
    three.inventory.write_text(f"{three.inventory.read_text()}    address: 127.0.0.1\n    port: 1\n")
    words, before = ["on-call", "-i", three.inventory], (three.disks(), three.configs())
    requorum(*words, code=4)
    code, shown = dialogue(requorum, words, ("is powered off and will stay off?", ""))
    assert (code, (three.disks(), three.configs())) == (4, before)
    assert "m3: unreachable: ssh" in shown
    assert lacks(shown, "no db")
    code, shown = dialogue(
        requorum, words, ("is powered off and will stay off?", "y"), ("Recover the", "y"), *consent(three.confirm)
    )
    assert code == 3, shown
    assert shown.count("WAL term/index") == 1
    assert shown.splitlines()[-1].startswith("Done.")
    assert three.revision() > 100


def test_a_recovery_that_would_be_refused_is_not_offered(requorum: Requorum, one: Cluster) -> None:
    """The script has no answers, so any prompt would time out."""
    one.set(one.first, force_new_cluster="true")
    code, shown = dialogue(requorum, ["on-call", "-i", one.inventory])
    assert code == 4, shown
    assert f"requorum recover -i {one.inventory}" in " ".join(shown.split())


@pytest.mark.root
@pytest.mark.parametrize("command", ["on-call", "recover"])
def test_full_disk_is_reported_before_any_prompt(requorum: Requorum, one: Cluster, command: str) -> None:
    directory = one.first.directory
    saved = shutil.copytree(directory, one.root / "saved")
    one.mount_tmpfs(directory, "size=100m")
    shutil.copytree(saved, directory, dirs_exist_ok=True)
    code, shown = dialogue(requorum, [command, "-i", one.inventory])
    assert code == 1, shown
    assert "free up space" in shown
    assert not (requorum.state / "runs").exists()


def test_asks_for_a_backup_if_no_disk_has_data(requorum: Requorum, one: Cluster) -> None:
    shutil.rmtree(one.data)
    script = [("newest backup", "/no/such.db"), ("newest backup", str(one.saved)), ("Recover the", "y")]
    code, shown = dialogue(requorum, ["on-call", "-i", one.inventory], *script, *consent("solo-00000000"))
    assert code == 3, shown
    assert f'rebuilt from the source "snapshot {one.saved}"' in " ".join(shown.split())
    assert "m1 has no data to set aside" in " ".join(shown.split())
    assert lacks(shown, "will now be set aside")
    assert "the rebuilt members had no data to set aside" in " ".join(shown.split())
    assert lacks(shown, "is still on disk:")
    assert one.revision() > 100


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
    assert "probable: based on a quick survey" in replacement
    assert all(lacks(replacement, detail) for detail in (" at byte ", "add --verify")), shown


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
