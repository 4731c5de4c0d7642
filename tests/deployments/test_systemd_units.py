"""Reading etcd's settings from ``systemctl show`` and the unit's files, and refusing unsupported units."""

from pathlib import Path

import pytest

from requorum.base.errors import RequorumError
from requorum.deployments.config import MemberConfig
from requorum.deployments.systemd import driver as systemd
from requorum.deployments.systemd import exec_line, unitsettings
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import systemd as system_systemd

FLAGS = "--name m1 --data-dir /d --listen-client-urls http://127.0.0.1:2379"


class FakeUnit:
    """A unit whose files are in a temporary directory, with simulated ``systemctl show`` output."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.lines: list[str] = []
        self.drop_ins: list[Path] = []

    def show(self, argv: str, *, path: str = "/usr/bin/etcd", more: str = "") -> SystemdDeployment:
        """Write the unit file and return its deployment. ``more`` is appended to the ``systemctl show`` output."""
        fragment = self.folder / "etcd.service"
        fragment.write_text("\n".join(["[Service]", *self.lines]) + "\n")
        block = (
            f"LoadState=loaded\nActiveState=failed\nSubState=failed\nUnitFileState=enabled\nFragmentPath={fragment}\n"
            f"DropInPaths={' '.join(map(str, self.drop_ins))}\nMainPID=0\n"
            f"ExecStart={{ path={path} ; argv[]={argv} ; ignore_errors=no ; start_time=[n/a] }}\n{more}"
        )
        return unitsettings.build_deployment(LocalConnection(), system_systemd._parse_unit("etcd.service", block))

    def drop_in(self, text: str) -> Path:
        """Add a drop-in file and return its path."""
        path = self.folder / f"{len(self.drop_ins)}.conf"
        path.write_text(text)
        self.drop_ins.append(path)
        return path


@pytest.fixture
def unit(tmp_path: Path) -> FakeUnit:
    return FakeUnit(tmp_path)


def config(deployment: SystemdDeployment) -> MemberConfig:
    return systemd.read_config(LocalConnection(), deployment)


def refusal_text(deployment: SystemdDeployment) -> str:
    """Return the message and hint with which the deployment is refused."""
    with pytest.raises(RequorumError) as err:
        config(deployment)
    return f"{err.value.message} ({err.value.hint})"


class TestVariables:
    """The sources of settings, and their precedence."""

    def test_flags_in_an_env_file_variable_override_environment(self, unit: FakeUnit) -> None:
        """Debian puts all flags in one variable."""
        env = unit.folder / "default"
        env.write_text(f'# options\nOPTS="{FLAGS}"\n')
        more = f"Environment=OPTS=--name=x\nEnvironmentFiles={env} (ignore_errors=yes)\n"
        parsed = config(unit.show("/usr/bin/etcd $OPTS", more=more))
        assert (parsed.name, parsed.data_dir, parsed.endpoint) == ("m1", "/d", "http://127.0.0.1:2379")

    def test_flags_after_a_variable_stay_separate(self, unit: FakeUnit) -> None:
        """CoreOS units use this form."""
        more = 'Environment="OPTS=--name m1 --initial-advertise-peer-urls http://10.0.0.1:2380"\n'
        parsed = config(unit.show("/usr/bin/etcd $OPTS --data-dir /d --wal-dir=/fast/wal", more=more))
        assert (parsed.peer_urls, parsed.wal_dir) == (("http://10.0.0.1:2380",), "/fast/wal")

    def test_variable_in_braces_expands_to_one_argument(self, unit: FakeUnit) -> None:
        more = 'Environment="OPTS=--name m1" DIR=/d\n'
        parsed = config(unit.show("/usr/bin/etcd --name=${OPTS} --data-dir=${DIR}", more=more))
        assert (parsed.name, parsed.data_dir) == ("--name m1", "/d")

    def test_last_env_file_wins_and_unset_environment_overrides_it(self, unit: FakeUnit) -> None:
        first, second = unit.folder / "1", unit.folder / "2"
        first.write_text("ETCD_NAME=a\nETCD_DATA_DIR=/a\nETCD_WAL_DIR=/w\n")
        second.write_text("ETCD_DATA_DIR='/b'\n")
        more = "".join(
            f"EnvironmentFiles={path} (ignore_errors=yes)\n" for path in (first, unit.folder / "none", second)
        )
        parsed = config(unit.show("/usr/bin/etcd", more=f"{more}UnsetEnvironment=ETCD_WAL_DIR\n"))
        assert (parsed.name, parsed.data_dir, parsed.wal_dir) == ("a", "/b", "/b/member/wal")

    def test_relative_data_dir_resolves_against_the_working_directory(self, unit: FakeUnit) -> None:
        """The working directory defaults to /. A home directory is refused instead of guessed."""
        assert config(unit.show("/usr/bin/etcd --name m1", more="WorkingDirectory=!/srv\n")).data_dir == "/srv/m1.etcd"
        assert config(unit.show("/usr/bin/etcd --data-dir x/../y")).data_dir == "/y"
        assert "working directory is unknown" in refusal_text(unit.show("/usr/bin/etcd", more="WorkingDirectory=~\n"))

    def test_config_file_disables_flags_and_variables(self, unit: FakeUnit) -> None:
        """A relative path to the config file resolves against the working directory."""
        (unit.folder / "etcd.yaml").write_text("name: m2\ndata-dir: /d2\n")
        more = f"WorkingDirectory={unit.folder}\nEnvironment=ETCD_FORCE_NEW_CLUSTER=true ETCD_NAME=x\n"
        deployment = unit.show("/usr/bin/etcd --config-file=etcd.yaml --name=y --unsafe-no-fsync", more=more)
        parsed = config(deployment)
        assert (parsed.name, parsed.data_dir, parsed.hazards, parsed.unsafe_no_fsync) == ("m2", "/d2", (), False)
        assert deployment.config == str(unit.folder / "etcd.yaml")


class TestWords:
    """Recovering the arguments of ExecStart, which ``systemctl show`` prints without quotes."""

    def test_quotes_are_read_from_the_file(self, unit: FakeUnit) -> None:
        """The ExecStart in a drop-in overrides the one in the unit file."""
        unit.lines = ["ExecStart=/usr/bin/etcd --name old"]
        path = unit.drop_in("[Service]\nExecStart=\nExecStart=-/usr/bin/etcd --name m1 '--data-dir=/my data'\n")
        deployment = unit.show("/usr/bin/etcd --name m1 --data-dir=/my data")
        assert (deployment.exec_at, deployment.prefix) == (f"{path}:3", "-")
        assert config(deployment).data_dir == "/my data"

    def test_specifiers_are_resolved_from_the_systemctl_output(self, unit: FakeUnit) -> None:
        """A quoted line that does not match the output is refused."""
        unit.lines = ["ExecStart=/usr/bin/etcd '--name=%p 1' --data-dir=/d/%H"]
        assert config(unit.show("/usr/bin/etcd --name=etcd 1 --data-dir=/d/host")).data_dir == "/d/host"
        assert "how systemd splits" in refusal_text(unit.show("/usr/bin/etcd --name=etcd 1 --data-dir=/other/host"))
        unit.lines = ["ExecStart=/usr/bin/etcd '--name=%p 1' --data-dir=/d/%%"]
        assert config(unit.show("/usr/bin/etcd --name=etcd 1 --data-dir=/d/%")).name == "etcd 1"
        unit.lines = ["ExecStart=/usr/bin/etcd --name=%H --data-dir=/d/%i"]
        assert config(unit.show("/usr/bin/etcd --name=host --data-dir=/d/a")).name == "host"

    def test_colon_prefix_disables_variable_expansion(self, unit: FakeUnit) -> None:
        unit.lines = ["ExecStart=:/usr/bin/etcd --name ${N} --data-dir /d"]
        assert config(unit.show("/usr/bin/etcd --name ${N} --data-dir /d", more="Environment=N=x\n")).name == "${N}"

    @pytest.mark.parametrize(
        "line",
        [
            "/bin/sh -c 'exec etcd --name m1 --data-dir \"/d\"'",
            '/bin/bash -ec "exec /usr/local/bin/etcd --name=m1 --data-dir=${D}"',
            r'/bin/bash -c "GOMAXPROCS=$(nproc) /usr/bin/etcd --name=m1 --data-dir=\"${D}\""',
            "/usr/bin/ionice -c2 -n0 taskset -c 0,1 /opt/etcd-v3.5.9 --name m1 --data-dir /d",
            "/usr/sbin/runuser -u etcd -- etcd --name m1 --data-dir /d",
            "/bin/sh -c 'sleep 1; exec etcd --name m1 --data-dir /d >>/var/log/etcd 2>&1'",
            "/usr/bin/env ETCD_NAME=m1 /usr/bin/etcd --data-dir=/d",
            "/bin/sh -c 'ETCD_NAME=m1 etcd --data-dir /d'",
        ],
    )
    def test_simple_shell_or_env_wrapper_is_supported(self, unit: FakeUnit, line: str) -> None:
        unit.lines = [f"ExecStart={line}"]
        shown = " ".join(exec_line.split(line, escapes=True))
        parsed = config(unit.show(shown, path=line.split()[0], more="Environment=D=/d\n"))
        assert (parsed.name, parsed.data_dir) == ("m1", "/d")

    def test_text_after_sh_c_is_the_script_if_the_unit_file_lacks_the_line(self, unit: FakeUnit) -> None:
        deployment = unit.show("/bin/sh -c exec etcd --name m1 --data-dir /d", path="/bin/sh")
        assert config(deployment).data_dir == "/d"

    @pytest.mark.parametrize(
        ("shown", "pairs"),
        [
            ("A=b C=", (("A", "b"), ("C", ""))),
            ('"A=b c" D=e', (("A", "b c"), ("D", "e"))),
            (r'"A=\"b\" \$C \\d"', (("A", r'"b" $C \d'),)),
            ("A='x y'", (("A", "x y"),)),
            ('"A=open', (("A", "open"),)),
        ],
    )
    def test_environment_property_is_unquoted(
        self, unit: FakeUnit, shown: str, pairs: tuple[tuple[str, str], ...]
    ) -> None:
        assert unit.show("etcd $A ${C} $D", more=f"Environment={shown}\n").environment == pairs

    def test_secrets_stay_on_the_host(self, unit: FakeUnit) -> None:
        """Only etcd's settings and the variables in its command line leave the host, and never a password."""
        secrets = "AWS_SECRET_ACCESS_KEY=x HTTPS_PROXY=http://u:p@proxy ETCDCTL_USER=root:x ETCD_DISCOVERY_PASSWORD=x DB_PASS=x"
        deployment = unit.show("etcd --name=$N $DB_PASS", more=f"Environment={secrets} N=m1 ETCD_DATA_DIR=/d\n")
        assert deployment.environment == (("N", "m1"), ("ETCD_DATA_DIR", "/d"))


class TestRefusals:
    """An unsupported unit is refused with a reason, and its settings are never guessed."""

    @pytest.mark.parametrize(
        ("line", "named"),
        [
            ("/usr/bin/docker run -v /a:/data etcd:3.5 etcd --data-dir /data", "docker"),
            ("/usr/bin/podman start -a etcd", "podman"),
            ("/usr/local/bin/nerdctl run quay.io/coreos/etcd etcd", "nerdctl"),
            ("/usr/bin/systemd-nspawn -D /srv/etcd etcd --data-dir /d", "systemd-nspawn"),
            ("/usr/bin/env docker run etcd", "docker"),
            ("/bin/sh -c 'docker run --rm etcd etcd --data-dir /d'", "docker"),
            ("/bin/sh /opt/start-etcd.sh", "/opt/start-etcd.sh"),
            ("/bin/sh -c 'exec etcd --data-dir $$(x)'", "data dir"),
            ("/usr/local/bin/k3s server", "/usr/local/bin/k3s"),
            ("/usr/bin/etcd grpc-proxy start", "grpc-proxy"),
            ("/usr/bin/etcd --force-new-cluster true --data-dir /d", "'true'"),
        ],
    )
    def test_command_that_does_not_start_an_etcd_member_directly_is_refused(
        self, unit: FakeUnit, line: str, named: str
    ) -> None:
        unit.lines = [f"ExecStart={line}"]
        deployment = unit.show(" ".join(exec_line.split(line, escapes=True)), path=line.split()[0])
        refusal = refusal_text(deployment)
        assert named in refusal
        assert "etcd.service" in refusal

    def test_script_named_etcd_is_refused(self, unit: FakeUnit) -> None:
        """Kubespray's docker deployment installs such a script at /usr/local/bin/etcd."""
        path = unit.folder / "etcd"
        path.write_text("#!/bin/bash\n/usr/bin/docker run --name=etcd etcd:3.5 etcd\n")
        refusal = refusal_text(unit.show(f"{path} --data-dir /d", path=str(path)))
        assert "is a script" in refusal
        assert "docker" in refusal

    @pytest.mark.parametrize(
        ("more", "reason"),
        [
            ("RootDirectory=/srv/root\n", "uses /srv/root as its root"),
            ("PassEnvironment=ETCD_NAME\n", "inherits ETCD_NAME"),
        ],
    )
    def test_root_directory_and_passed_environment_are_refused(self, unit: FakeUnit, more: str, reason: str) -> None:
        assert f"etcd.service {reason}" in refusal_text(unit.show("/usr/bin/etcd --data-dir /d", more=more))

    def test_comment_with_a_line_continuation_is_refused(self, unit: FakeUnit) -> None:
        """Whether the next line belongs to the comment depends on the systemd version."""
        env = unit.folder / "env"
        env.write_text("# a comment \\\nETCD_NAME=m1\n")
        more = f"EnvironmentFiles={env} (ignore_errors=no)\n"
        assert f"{env}:1" in refusal_text(unit.show("/usr/bin/etcd --data-dir /d", more=more))


class TestChanges:
    """A setting is changed in the place that etcd reads it from."""

    def test_env_file_gets_all_changes_and_a_backup(self, unit: FakeUnit) -> None:
        """An existing flag is changed inside its variable, and a new setting is added beside it."""
        env = unit.folder / "default"
        env.write_text(f'# options\nOPTS="{FLAGS} --initial-cluster-state=new"\nX=1\n')
        show = f"EnvironmentFiles={env} (ignore_errors=no)\nEnvironment=OPTS=--name=other\n"
        deployment = unit.show("/usr/bin/etcd $OPTS", more=show)
        systemd.change_settings(
            LocalConnection(), deployment, "r1", {"initial-cluster-state": "existing", "quota-backend-bytes": "5"}
        )
        parsed = config(unit.show("/usr/bin/etcd $OPTS", more=show))
        assert (parsed.name, parsed.state, parsed.quota, parsed.hazards) == ("m1", "existing", 5, ())
        assert env.read_text().startswith("# options\nOPTS=")
        assert "X=1\n" in env.read_text()
        assert "state=new" in (unit.folder / "default.requorum-r1").read_text()
