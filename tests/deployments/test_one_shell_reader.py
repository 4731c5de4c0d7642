"""Every kind of deployment reads a script alike, and as the real shell runs it."""

import json
import os
import subprocess
from pathlib import Path
from random import Random

import pytest

import requorum
from requorum.base.errors import RequorumError
from requorum.base.shell.expansion import UNKNOWN
from requorum.base.shell.words import Opaque
from requorum.deployments import manifest, settings, units
from requorum.deployments.container import discovery, driver
from requorum.deployments.controlplane import scripts
from requorum.deployments.systemd import unitsettings
from requorum.deployments.wrappers import inline
from requorum.hosts.connection import LocalConnection

from .test_containers import IMAGE, OPTIONS, Host
from .test_manifest import PATH, pod_of
from .test_systemd_units import FakeUnit

HOST = LocalConnection()
STATE = "initial-cluster-state"
DATA = "--data-dir=/var/lib/etcd"
SCRIPTS = [
    f"exec PROGRAM {DATA} --name=m1",
    f"set -e; exec PROGRAM {DATA} \\\n --name 'a b' --{STATE} new # it's old\n",
    f"export GOMAXPROCS=$(nproc)\necho 'a; b' >&2 && umask 077 &&\n  PROGRAM {DATA} --name=m1",
    f'N=m; N="${{N}}1"; cd /; exec PROGRAM {DATA} --name="$N" --{STATE}=new',
    f'OPTS="--name=m1 --{STATE}=new"; exec PROGRAM {DATA} $OPTS',
    f'N=a; if [ "$N" = a ]; then N=b; else N=c; fi; exec PROGRAM {DATA} --name=$N',
    f"N=b; case $N in a) exit 1;; b) PROGRAM {DATA} --name=$N;; esac",
    f'main() {{ exec PROGRAM {DATA} "$@"; }}; main --name=m1',
    f'set -- --name m1; exec PROGRAM {DATA} "$@" 2>&1',
    f"if test -d /none; then exec PROGRAM {DATA} --name=m1; else exec PROGRAM {DATA} --name=m1; fi",
    f"until true; do sleep 1; done; PROGRAM {DATA} --name=m1 | cat",
    f"PROGRAM {DATA} 2>/dev/null --name=m1 & wait",
    f"cat >/dev/null <<EOF\nit's PROGRAM --no\nEOF\nexec nice -n 5 env A=b PROGRAM {DATA} --name=m1 --cors=*",
    f"true || PROGRAM --data-dir=/other; exec PROGRAM {DATA} --name=m1",
]
COMPUTED = [
    "exec PROGRAM --data-dir=$(cat /where)",
    "D=/var/lib/etcd; read -r D </where; exec PROGRAM --data-dir=$D",
    "if pgrep x; then exec PROGRAM --data-dir=/var/lib/etcd/a; fi; exec PROGRAM --data-dir=/var/lib/etcd/b",
    'D=/var/lib/etcd; eval "$(cat /where)"; exec PROGRAM --data-dir=$D',
    "exec PROGRAM --data-dir /var/lib/etcd/*",
]


def write_script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o750)
    return str(path)


def by_sh(folder, script):
    """Run the script with a program that prints its arguments and etcd's variables, and return those settings."""
    (folder / "bin").mkdir(exist_ok=True)
    write_script(folder / "bin/etcd", 'printf "%s\\n" "$@"; env | grep ^ETCD_; true')
    command = ["sh", "-c", script.replace("PROGRAM", "etcd")]
    env = {"PATH": f"{folder}/bin:{os.environ['PATH']}"}
    lines = subprocess.run(command, env=env, cwd=folder, capture_output=True, text=True, check=True).stdout.splitlines()
    variables = dict(line.split("=", 1) for line in lines if line.startswith("ETCD_"))
    return settings.from_variables(variables) | settings.from_flags(["etcd", *lines])


def by_unit(folder, script):
    path = write_script(folder / "start", script.replace("PROGRAM", "/x/etcd"))
    return settings.from_flags(unitsettings.read_invocation(HOST, FakeUnit(folder).show(path, path=path)).argv)


def pod_with(script):
    return pod_of(json.dumps(["sh", "-c", script.replace("PROGRAM", "etcd")]))


def by_static_pod(_, script):
    values = manifest.read(pod_with(script), PATH).settings
    return {**values, "data-dir": values["data-dir"].replace("/srv/etcd", "/var/lib/etcd")}


def container_with(host, script):
    run = f"{host.engine} run {OPTIONS} -v {host.data}:/var/lib/etcd {IMAGE} etcd"
    return host.find(write_script(host.directory / "start", script.replace("PROGRAM", run)))


def by_script_around_container(folder, script):
    return settings.from_flags(discovery.read_invocation(HOST, container_with(Host(folder), script)).argv)


def by_script_in_container(folder, script):
    host = Host(folder)
    host.inspect_output["image"]["Config"]["Cmd"] = ["sh", "-c", script.replace("PROGRAM", "etcd")]
    return settings.from_flags(discovery.read_invocation(HOST, host.run(words="")).argv)


def flags_of_component(argv):
    if problem := scripts.problem_of(argv):
        raise RequorumError(problem)
    flags = settings.from_flags(argv[argv.index("/x/kube-scheduler") :])
    assert flags.pop("config") == "/c"
    return flags


def by_component_unit(folder, script):
    path = write_script(folder / "start", script.replace("PROGRAM", "/x/kube-scheduler --config=/c"))
    return flags_of_component(scripts.unwrap([path], {}, HOST, "/"))


def by_component_pod(_, script):
    return flags_of_component(
        scripts.unwrap(["sh", "-c", script.replace("PROGRAM", "/x/kube-scheduler --config=/c")], {})
    )


READERS = [
    *(by_unit, by_static_pod, by_script_around_container, by_script_in_container),
    *(by_component_unit, by_component_pod),
]


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("script", SCRIPTS, ids=range(len(SCRIPTS)))
def test_every_kind_reads_what_sh_runs(tmp_path, script, reader):
    assert reader(tmp_path, script) == by_sh(tmp_path, script)


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("script", COMPUTED, ids=range(len(COMPUTED)))
def test_no_kind_guesses_a_computed_data_dir(tmp_path, script, reader):
    with pytest.raises(RequorumError, match=r"comput|only running|several ways"):
        reader(tmp_path, script)


@pytest.mark.parametrize(
    "script",
    [
        *SCRIPTS,
        f"export ETCD_INITIAL_CLUSTER_STATE=new ETCD_NAME=m1; PROGRAM {DATA}",
        f"ETCD_INITIAL_CLUSTER_STATE= PROGRAM {DATA}",
        f"BIN=PROGRAM; mkdir -p etcd.d; $BIN {DATA}; true",
    ],
)
def test_sh_runs_an_edited_pod_with_only_the_changes(tmp_path, script):
    changes = {STATE: "existing", "initial-cluster": "it's=http://[::1]:2380,b c=http://b:2380"}
    edited = manifest.read(manifest.edit(pod_with(script), changes, PATH), PATH).spec["command"][2]
    assert by_sh(tmp_path, edited) == by_sh(tmp_path, script) | changes


@pytest.mark.parametrize("script", SCRIPTS, ids=range(len(SCRIPTS)))
def test_a_script_around_a_container_is_edited(tmp_path, script):
    deployment = container_with(Host(tmp_path), script)
    run = f"{' '.join(deployment.run.engine)} run {OPTIONS} -v {tmp_path}/data:/var/lib/etcd {IMAGE} etcd"
    # In the script with two starts, no single edit adds the flag to both. As for a unit, that is known beforehand.
    is_editable = script.count("exec PROGRAM") < 2
    assert units.uneditable(HOST, deployment, {STATE: "existing"}) == ([] if is_editable else [STATE])
    driver.change_settings(HOST, deployment, "r1", {STATE: "existing"})
    edited = (tmp_path / "start").read_text().replace(run, "PROGRAM")
    assert by_sh(tmp_path, edited) == by_sh(tmp_path, script) | ({STATE: "existing"} if is_editable else {})


def test_a_file_that_the_containers_script_sources_is_edited_and_listed(tmp_path):
    (tmp_path / "conf").write_text("S=new\n")
    host = Host(tmp_path)
    deployment = container_with(host, f". {tmp_path}/conf\n{host.engine} rm -f etcd\nPROGRAM {DATA} --{STATE}=$S")
    driver.change_settings(HOST, deployment, "r1", {STATE: "existing"})
    assert (tmp_path / "conf").read_text() == "S=existing\n"
    assert str(tmp_path / "conf") in deployment.files


def test_a_container_inherits_the_variable_that_its_script_exports(tmp_path):
    host = Host(tmp_path)
    script = f"export ETCD_DATA_DIR=/d/b\n{host.engine} run {OPTIONS} -v {host.data}:/d -e ETCD_DATA_DIR {IMAGE} etcd"
    deployment = host.find(write_script(tmp_path / "start", script), "Environment=ETCD_DATA_DIR=/d/a\n")
    assert discovery.read_config(HOST, deployment).data_dir == f"{host.data}/b"


@pytest.mark.parametrize(
    ("preparation", "reason"),
    [("rm -rf DIR/data/*", "may change"), ("export DOCKER_HOST=unix://DIR/socket", "DOCKER_HOST")],
)
def test_a_script_that_would_undo_a_run_around_a_container_is_refused(tmp_path, preparation, reason):
    with pytest.raises(RequorumError, match=reason):
        container_with(Host(tmp_path), f"{preparation.replace('DIR', str(tmp_path))}\nPROGRAM {DATA}")


def test_random_words_are_read_as_sh_runs_them():
    rng, accepted = Random(1), 0
    pieces = ["a", "b=", " ", " ", "'", '"', "\\", "\\\n", "#", "$", "$x", "\n", ";", "*", "~"]
    for _ in range(400):
        script = "x='1 2'; etcd - " + "".join(rng.choices(pieces, k=rng.randrange(7))) + "\n"
        if "$'" in script:  # sh and bash differ
            continue
        try:
            start = inline.tracer().trace(["sh", "-c", script], {}, "/", "")
        except Opaque:
            continue
        command = ["sh", "-c", f'etcd() {{ printf "%s|" "$@"; }}; {script}']
        ran = subprocess.run(command, capture_output=True, text=True, check=False)
        if UNKNOWN not in "".join(start.argv) and "Syntax error" not in ran.stderr:
            accepted += 1
            assert ran.stdout.split("|")[:-1] == [*start.argv[1:]], script
    assert accepted > 100


def test_only_the_interpreter_reads_a_scripts_grammar():
    root = Path(requorum.__file__).parent
    callers = [path.name for path in root.rglob("*.py") if "syntax.parse(" in path.read_text()]
    assert callers == ["interpreter.py"]
