"""An operator's edit survives when a run's changes to the same file are undone."""

import pytest

from requorum.deployments import merging

POD = "spec:\n  command:\n    - etcd\n    - --initial-cluster=a=https://10.0.0.1:2380\n{}    - --name=a\n"
STATE = "    - --initial-cluster-state=existing\n"
FILES = {
    "added line": (POD.format(""), POD.format(STATE)),
    "changed line": ("ETCD_STATE=new\nETCD_URL=10.0.0.1\n", "ETCD_STATE=existing\nETCD_URL=10.0.0.1\n"),
    "changed word": ("ExecStart=etcd --url=10.0.0.1 --state=new\n", "ExecStart=etcd --url=10.0.0.1 --state=existing\n"),
    "added word": ("ExecStart=etcd --url 10.0.0.1", "ExecStart=etcd --state=existing --url 10.0.0.1"),
    "crlf": ("url: 10.0.0.1\r\nstate: new\r\n", "url: 10.0.0.1\r\nstate: existing\r\n"),
}
EDITS = {
    "address": lambda text: text.replace("10.0.0.1", "10.0.0.2"),
    "comment": lambda text: f"# checked\n{text}",
    "indentation": lambda text: text.replace("    - ", "  - "),
}


@pytest.mark.parametrize("edit", EDITS.values(), ids=EDITS)
@pytest.mark.parametrize(("original", "written"), FILES.values(), ids=FILES)
def test_only_the_runs_changes_are_undone(original, written, edit):
    assert merging.undo_run(original, written, edit(written)).text == edit(original)
    assert merging.undo_run(edit(original), written, edit(written)).text == edit(original)  # a repeated rollback


@pytest.mark.parametrize(("original", "written"), FILES.values(), ids=FILES)
def test_the_runs_changes_are_recognized_without_a_record(original, written):
    for current in (written, EDITS["address"](written)):
        assert merging.guess_written(original, current, lambda text: "existing" in text) == written


def test_an_edit_of_the_runs_own_value_is_reported_as_dropped():
    merged = merging.undo_run("token: a\nurl: 1\n", "token: b\nurl: 1\n", "token: c\nurl: 2\n")
    assert merged == merging.Merged("token: a\nurl: 2\n", complete=False)
