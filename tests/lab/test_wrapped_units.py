"""Units with wrappers or other names, and the state in which a run leaves a unit."""

import shlex

import pytest

from .test_units import UNIT, by_flags, effective_settings, etcd_variables, rewrite_unit
from .world import UNITS, break_all_members

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]
WRAPPER = "usr/local/bin/start-member"


def wrap(host, text):
    (host.root / WRAPPER).write_text(f"#!/bin/bash\n{text}\n")
    (host.root / WRAPPER).chmod(0o755)
    rewrite_unit(host, f"/{WRAPPER}")


def rpm(host):
    line = r'/bin/bash -c "GOMAXPROCS=$(nproc) /usr/local/bin/etcd --log-level=\"${LEVEL}\""'
    rewrite_unit(host, line, "Environment=LEVEL=info\nEnvironmentFile=-/etc/etcd.env")


def computing(host):
    wrap(
        host,
        "set -a; . /etc/etcd.env\nIP=$(hostname -I | cut -d ' ' -f 1)\n"
        "ETCD_INITIAL_ADVERTISE_PEER_URLS=https://$IP:2380\nETCD_ADVERTISE_CLIENT_URLS=https://$IP:2379\n"
        "exec nice -n 1 etcd",
    )


def opaque(host):
    flags = [f"--{name[5:].lower().replace('_', '-')}={value}" for name, value in etcd_variables(host).items()]
    (host.root / "etc/member.args").write_text("\n".join(flags))
    wrap(host, "/usr/local/bin/etcd $(sort /etc/member.args)")


def install(world, *layouts):
    world.lab.cut()
    for host, layout in zip(world.hosts, layouts, strict=True):
        layout(host)
    world.lab.boot()
    world.lab.wait_healthy()


def sources(world):
    return [
        (member["deployment"].get("observed") or {}).get("source") for member in world.survey()["survey"]["members"]
    ]


def notes(world):
    findings = world.requorum("check", "-o", "json", codes=(0, 1, 3)).answer["findings"]
    return {(finding["name"], finding["level"]) for finding in findings}


def forget_journal(world, host):
    world.lab.ssh(host.name, "sudo journalctl --rotate; sudo journalctl --vacuum-time=1us")


def test_wrapped_members_are_recovered_and_rolled_back(world):
    install(world, rpm, computing, opaque)
    assert sources(world) == [None, "process", "process"]
    break_all_members(world)
    before, yes = world.host_states(), world.yes
    report = world.recover(codes=(0, 3))
    world.lab.wait_healthy()
    world.audit_writes()
    assert world.left_over() == []
    world.lab.cut()
    world.lab.boot()
    world.lab.wait_healthy()
    world.requorum("rollback", report["run"], *yes)
    assert [state.configuration for state in world.host_states().values()] == [s.configuration for s in before.values()]


def test_evidence_degrades_from_the_process_to_the_journal_and_the_disk(world):
    world.lab.etcdctl("put", "kept", "1")  # an empty db beside an API server would be taken for lost data
    install(world, opaque, computing, opaque)
    first, second, third = world.hosts
    for host in (first, second):
        world.lab.ssh(host.name, "sudo systemctl stop etcd")
    assert sources(world) == ["journal", "journal", "process"]
    for host in (second, third):
        forget_journal(world, host)
    assert sources(world) == ["journal", "membership", "process"]
    world.recover(codes=(0, 3))
    world.lab.wait_healthy()
    assert ("unconfirmed", "warning") not in notes(world)
    world.lab.ssh(first.name, "sudo touch /etc/member.args")
    assert ("unconfirmed", "warning") in notes(world)


def test_member_with_an_opaque_wrapper_is_replaced_without_an_edit(world):
    install(world, rpm, rpm, opaque)
    host, yes = world.hosts[2], world.yes
    world.lab.ssh(host.name, "sudo sed -i s/state=.*/state=new/ /etc/member.args; sudo systemctl restart etcd")
    world.fails("not-applicable", "harden", *yes)
    world.lab.ssh(host.name, "sudo systemctl stop etcd")
    world.requorum("member", "replace", world.member(host.name), *yes)
    world.lab.wait_healthy()


def test_units_with_other_names_are_found(world):
    names = ["etcd3.service", "etcd@main.service", "store.service"]
    world.write_until_cut()
    world.no_autostart()
    for host, name in zip(world.hosts, names, strict=True):
        by_flags(host)
        (host.root / UNIT).rename(host.root / UNITS / name.replace("main", ""))
        (host.root / UNITS / "etcd-check.service").write_text("[Service]\nExecStart=/usr/local/bin/etcdctl version\n")
    world.lab.boot()
    for host, name in zip(world.hosts, names, strict=True):
        world.lab.ssh(host.name, f"sudo systemctl enable {name}")
    assert [member["deployment"]["unit"] for member in world.survey()["survey"]["members"]] == names
    world.recover()
    world.audit_writes()


def test_unit_whose_container_is_gone_is_still_reported(installed):
    operator = installed(members=1, unit="etcd-member", wrapper="script")
    (member,) = operator.site.members
    operator.site.lab.cut()
    member.write("/usr/local/sbin/run-etcd", '#!/bin/sh\numask 0\ndocker run --rm -u "$(id -u)" "$IMAGE"\n', 0o755)
    operator.site.lab.boot()
    (found,) = operator.ask("survey").report["survey"]["members"]
    assert "/usr/local/sbin/run-etcd" in str(found["deployment"])


def test_harden_removes_an_old_drop_in_that_hides_an_edit(up):
    world = up(hosts=1)
    (host,) = world.hosts
    install(world, by_flags)
    line = next(line for line in (host.root / UNIT).read_text().splitlines() if line.startswith("ExecStart="))
    old = f"# requorum run old\n[Service]\nExecStart=\n{line.replace('new', 'existing')}\n"
    world.lab.ssh(
        host.name,
        f"sudo mkdir -p /{UNIT}.d; echo {shlex.quote(old)} | sudo tee /{UNIT}.d/80-requorum.conf; "
        f"sudo sed -i '/^ExecStart=/{{s/existing/new/;s/$/ --max-wals=9/}}' /{UNIT}; sudo systemctl daemon-reload",
    )
    assert ("old-drop-in", "warning") in notes(world)
    world.requorum("harden", *world.yes)
    assert list((host.root / UNITS).rglob("*requorum*")) == []
    world.lab.ssh(host.name, "sudo systemctl restart etcd")
    assert "--max-wals=9" in effective_settings(world.lab, host.name)
    assert "existing" in effective_settings(world.lab, host.name)


def test_renamed_binary_behind_an_opaque_wrapper_is_recovered(up):
    def renamed(host):
        opaque(host)
        program = host.root / "usr/local/bin/etcd"
        program.rename(program.with_name("etcd.real"))
        program.write_text("#!/bin/sh\nexec /usr/local/bin/etcd.real $(sort /etc/member.args)\n")
        program.chmod(0o755)
        rewrite_unit(host, "/usr/local/bin/etcd")

    world = up(hosts=1, no_python=("node1",))
    install(world, renamed)
    assert sources(world) == ["process"]
    world.write_until_cut()
    world.lab.boot()
    world.lab.wait_healthy()
    world.lab.ssh("node1", "sudo systemctl stop etcd")
    assert world.survey()["survey"]["members"][0]["tools"]["etcd"] == "/usr/local/bin/etcd.real"
    world.recover(codes=(0, 3))
    world.audit_writes()
