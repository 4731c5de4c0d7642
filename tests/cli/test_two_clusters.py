"""Two wiped members form a new cluster beside the one member that has the data."""

import pytest

from requorum.features.rehearsal import cluster, wreck

pytestmark = pytest.mark.etcd


def test_the_survivor_is_not_replaced_and_its_old_data_is_kept(requorum, three):
    where, (*wiped, survivor) = ("-i", three.inventory), three.members
    originals = [member.config.read_text() for member in wiped]
    wreck.lose_disk(wiped[0])
    wreck.lose_disk(wiped[1])
    run = requorum.json("recover", *where, *three.yes, code=(0, 3))["run"]
    revision = three.revision()
    for member, text in zip(wiped, originals, strict=True):  # as pods on new volumes do, with the chart's settings
        cluster.kill_processes_under(member.directory)
        wreck.lose_disk(member)
        member.config.write_text(text.replace("state: existing", "state: new"))
    start_alone(three, survivor)
    three.running += cluster.start(wiped, three.etcd_dir)

    verdict = requorum.json("survey", *where)["verdict"]
    assert f"do not replace {survivor.name}" in verdict["summary"]
    confirm = ("--yes", "--confirm", verdict["cluster"])
    requorum.fails("two-clusters", "cleanup", run, *where, *confirm, "--delete-newer-data")

    requorum("fence", *where, *confirm, code=(0, 3))
    verdict = requorum.json("survey", "--verify", *where)["verdict"]
    source = next(source["id"] for source in verdict["sources"] if source["member"] == survivor.name)
    assert source in " ".join(requorum("recover", *where, *confirm, code=4).err.split())
    requorum("recover", *where, "--source", source, "--yes", "--confirm", verdict["cluster"], code=(0, 3))
    assert three.revision() >= revision


def start_alone(three, survivor):
    """Make the member a cluster of one, as it is after a run that has left the others out."""
    cluster.kill_processes_under(survivor.directory)
    original = survivor.config.read_text()
    three.set(survivor, force_new_cluster="true")
    three.running += cluster.start([survivor], three.etcd_dir)
    survivor.config.write_text(original)
