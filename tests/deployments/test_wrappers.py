"""Reading and editing the settings of an etcd that a wrapper starts. bash is the reference."""

import os
import shutil
import subprocess

import pytest

from requorum.base.errors import Refused
from requorum.base.shell.expansion import UNKNOWN
from requorum.base.shell.words import Opaque
from requorum.deployments import units
from requorum.deployments.systemd import driver, exec_line, old_drop_in, unitsettings
from requorum.deployments.systemd.editing import Draft
from requorum.deployments.wrappers.tracing import Tracer
from requorum.hosts.connection import LocalConnection

from .test_systemd_units import FakeUnit, config

HOST = LocalConnection()
STATE = "initial-cluster-state"


def write_script(path, text):
    path.write_text(f"#!/usr/bin/env bash\n{text}\n")
    path.chmod(0o750)
    return str(path)


def trace(folder, text):
    (folder / "conf").write_text('ETCD_NAME="m 1" # comment\nDIR=/d\nOPTS="--a=1  --b 2"\n')
    script = write_script(folder / "start", text)
    return Tracer(HOST).trace([script, "--x=a b"], {"D": str(folder), "ETCD_OLD": "1"}, "/", "unit")


def deploy(unit, line, more=""):
    unit.lines.append(f"ExecStart={line}")
    words = exec_line.split(line.replace("\\\n", " "), escapes=True)
    return unit.show(" ".join(words), path=words[0], more=more)


@pytest.mark.parametrize(
    "text",
    [
        'set -euo pipefail\n. $D/conf\nexec $D/etcd --name "$ETCD_NAME" \\\n $OPTS "$@"',
        'set -a; [ -r "$D/conf" ] && source "$D/conf"; set +a; ETCD_X=1; unset ETCD_OLD; "$D"/etcd 2>&1 | cat',
        'if [ -f $D/none ]; then . $D/none; elif test -z "$N"; then N=b; else N=c; fi; exec $D/etcd --name=$N',
        "export GOMAXPROCS=$(nproc) ETCD_NAME=`hostname -s`\nexec nice -n 5 env -u ETCD_OLD ETCD_A=1 $D/etcd",
        'A=(--a "1 2" # why\n --b=\'$x\'); A+=(--c); E=(); exec $D/etcd "${A[@]}" "${E[@]}"',
        ': "${N:=a}"; exec $D/etcd --a="${U:-x y}" ${N:+--name=$N} ${U:+--no} --e "${U:-}" --f "\\$\\a"',
        'N=1; f() { local N=2; M=$N$1; return; M=0; }\nmain() {\nf z; exec $D/etcd --n=$N$M "$@"; }; main "$@"',
        'H=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd); cd $H || exit 1; exec ./etcd --data-dir=$PWD/d',
        "cat >/dev/null <<EOF\nit's etcd --no\nEOF\nuntil true; do sleep 1; done; (N=1); $D/etcd --n=$N & wait",
        'case "$ETCD_OLD" in 0|2) N=a;; 1) N=b;; *) N=c;; esac; shift; set -- --n $N "$@"; eval exec $D/etcd "$@"',
        'H=a-b-12; [ "${H##*[^0-9]}" -ge 3 ] && N=x; exec $D/etcd --a=${H#*-} --b=${H%-*} --c=${H%%-*} --d=${H#z}$N',
        "exec flock $D/lock sh -c 'ETCD_A=$1 exec \"$0\"' $D/etcd b",
    ],
)
def test_script_is_read_as_bash_runs_it(tmp_path, text):
    start = trace(tmp_path, text)
    write_script(tmp_path / "etcd", 'for a; do echo "$a"; done; env | grep ^ETCD_ | LC_ALL=C sort')
    env = {"D": str(tmp_path), "ETCD_OLD": "1", "PATH": os.environ["PATH"]}
    real = subprocess.run([tmp_path / "start", "--x=a b"], env=env, capture_output=True, text=True, check=True)
    variables = sorted(f"{name}={value}" for name, value in start.variables.items() if name.startswith("ETCD_"))
    assert [*start.argv[1:], *variables] == real.stdout.splitlines()


@pytest.mark.parametrize(
    "text",
    [
        "N=$(touch $D/ran)",
        "N=a; if touch $D/ran; then N=b; fi",
        "N=a; M=a; while touch $D/ran; do N=$M; M=b; done",
        "N=a; [ -e /d/member ] || N=b",
        "N=a; read -r N < /x",
        "N=1; ((N++))",
        "N=$HOME",
    ],
)
def test_computed_value_is_unknown_and_nothing_is_run(tmp_path, text):
    assert trace(tmp_path, f'{text}\nexec etcd --data-dir=/d --name="$N"').argv[1:] == (
        "--data-dir=/d",
        f"--name={UNKNOWN}",
    )
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    "text",
    [
        'eval "$(x)"',
        "export $(x)",
        ". $(x)",
        "x >$D/conf; . $D/conf",
        ". $D/start",
        "f() { f; }; f",
        "etcd $(x)",
        "'",
        ")",
    ],
)
def test_script_that_could_set_anything_is_opaque(tmp_path, text):
    with pytest.raises(Opaque):
        trace(tmp_path, f"{text}\nexec etcd --data-dir=/d")


def test_disk_is_located_but_runs_are_blocked_while_a_needed_value_is_unknown(tmp_path):
    script = write_script(tmp_path / "start", "exec etcd --data-dir=/d --name=$(x)")
    parsed = config(deploy(FakeUnit(tmp_path), script))
    assert parsed.data_dir == "/d"
    assert [(hazard.kind, hazard.refuses) for hazard in parsed.hazards] == [("unconfirmed", True)]


def test_renamed_binary_is_recognized_by_its_content(tmp_path, etcd_dir):
    for name, odd in (("etcd", False), ("etcdctl", True)):
        shutil.copy(etcd_dir / name, tmp_path / "store")
        assert bool(deploy(FakeUnit(tmp_path), f"{tmp_path}/store --data-dir=/d").odd) == odd


@pytest.mark.parametrize(
    ("line", "edited"),
    [
        (f"/x/etcd --{STATE} new --name new", f"/x/etcd --{STATE} existing --name new"),
        (
            "/x/etcd \\\n  --name=%p \\\n  --data-dir=/d",
            f"/x/etcd \\\n  --{STATE}=existing \\\n  --name=%p \\\n  --data-dir=/d",
        ),
        (
            rf'/bin/bash -c "A=$(nproc) /x/etcd --{STATE}=\"new\""',
            rf'/bin/bash -c "A=$(nproc) /x/etcd --{STATE}=\"existing\""',
        ),
        ("/bin/env ETCD_NAME=a /x/etcd", "/bin/env ETCD_INITIAL_CLUSTER_STATE=existing ETCD_NAME=a /x/etcd"),
    ],
)
def test_unit_is_edited_in_place(tmp_path, line, edited):
    unit = FakeUnit(tmp_path)
    deployment = deploy(unit, line.replace("%p", "etcd"))
    (tmp_path / "etcd.service").write_text(f"[Service]\nExecStart={line}\n")
    draft = Draft(HOST, deployment, unitsettings.read_written)
    assert draft.change(STATE, "existing")
    assert draft.texts == {str(tmp_path / "etcd.service"): f"[Service]\nExecStart={edited}\n"}


def test_sourced_file_is_edited_through_its_link_and_keeps_its_mode(tmp_path):
    real = tmp_path / "real"
    real.write_text("# S=new\nS='new'\n")
    real.chmod(0o640)
    (tmp_path / "link").symlink_to(real)
    script = write_script(tmp_path / "start", f". {tmp_path}/link\nexec etcd --{STATE}=$S")
    deployment = deploy(FakeUnit(tmp_path), script)
    for _ in range(2):
        driver.change_settings(HOST, deployment, "r1", {STATE: "existing"})
    assert (real.read_text(), real.stat().st_mode & 0o777) == ("# S=new\nS='existing'\n", 0o640)
    assert (tmp_path / "link").is_symlink()
    assert (tmp_path / "real.requorum-r1").read_text() == "# S=new\nS='new'\n"


def test_empty_variable_is_filled_in_because_a_flag_would_conflict_with_it(tmp_path):
    script = write_script(tmp_path / "start", 'export ETCD_INITIAL_CLUSTER_STATE=""\nexec etcd --name=a')
    deployment = deploy(FakeUnit(tmp_path), f"/bin/sh -c {script}")
    driver.change_settings(HOST, deployment, "r1", {STATE: "existing"})
    assert (config(deployment).state, config(deployment).hazards) == ("existing", ())


def test_computed_setting_is_not_edited(tmp_path):
    script = write_script(tmp_path / "start", f"exec etcd --{STATE}=$(x)")
    with pytest.raises(Refused):
        units.require_editable(HOST, deploy(FakeUnit(tmp_path), script), {STATE: "existing"})


@pytest.mark.parametrize(
    ("own", "hidden"),
    [
        (f"/x/etcd --{STATE} new", []),
        ("/x/etcd --quota-backend-bytes=5", ["quota-backend-bytes"]),
        ("/y/etcd", ["the start command"]),
        ("/bin/nice /x/etcd", ["the start command"]),
    ],
)
def test_edits_that_an_old_drop_in_hides_are_found(tmp_path, own, hidden):
    unit = FakeUnit(tmp_path)
    unit.lines, unit.drop_ins = [f"ExecStart={own}"], [tmp_path / "80-requorum.conf"]
    unit.drop_ins[0].write_text(f"[Service]\nExecStart=\nExecStart=/x/etcd --{STATE}=existing\n")
    deployment = unit.show(f"/x/etcd --{STATE}=existing", path="/x/etcd")
    assert old_drop_in.compare(HOST, deployment, unitsettings.read_written)[1:] == ({STATE: "existing"}, hidden)
