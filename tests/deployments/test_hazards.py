"""Settings that would do harm at the next start are reported by file and line, and can block a recovery."""

import dataclasses
import json
import re
import subprocess
from pathlib import Path

import pytest

from requorum.base.errors import Refused
from requorum.deployments import hazards, manifest, settings
from requorum.deployments.config import Hazard, MemberConfig, Setting
from requorum.deployments.process import driver as process
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod import driver as staticpod
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.connection import LocalConnection
from requorum.plans.recover import make_plan
from requorum.survey.evidence.model import Binaries, DiskLayout, MemberEvidence, Survey
from requorum.verdict import model
from requorum.verdict.decide import decide
from tests.helpers.evidence import TOOLS, alive, db, finding_codes, log, lost, member, sound, survey

from .test_systemd_units import FakeUnit, config, unit

__all__ = ["unit"]


def kinds(member_config: MemberConfig) -> list[str]:
    """Return the kinds of the hazards in a configuration."""
    return [hazard.kind for hazard in member_config.hazards]


class TestForceNewCluster:
    """A leftover --force-new-cluster is detected wherever it is set."""

    @pytest.mark.parametrize("value", ["true", "1", "T", "TRUE"])
    def test_last_assignment_in_an_env_file_is_reported(self, unit: FakeUnit, value: str) -> None:
        env = unit.folder / "etcd.env"
        env.write_text(
            f"ETCD_NAME=m1\nETCD_FORCE_NEW_CLUSTER=false\n\nETCD_DATA_DIR=/d\nETCD_FORCE_NEW_CLUSTER={value}\n"
        )
        member_config = config(unit.show("/usr/bin/etcd", more=f"EnvironmentFiles={env} (ignore_errors=no)\n"))
        (hazard,) = member_config.hazards
        assert (hazard.kind, hazard.where, hazard.refuses) == ("force-new-cluster", f"{env}:5", True)
        assert hazard.setting == f"ETCD_FORCE_NEW_CLUSTER={value}"

    def test_variable_in_a_drop_in_is_reported(self, unit: FakeUnit) -> None:
        path = unit.drop_in("[Service]\n# rescue, remove afterwards\nEnvironment=A=b 'ETCD_FORCE_NEW_CLUSTER=1'\n")
        more = "Environment=A=b ETCD_FORCE_NEW_CLUSTER=1 ETCD_DATA_DIR=/d\n"
        (hazard,) = config(unit.show("/usr/bin/etcd", more=more)).hazards
        assert hazard.where == f"{path}:3"

    def test_flag_in_exec_start_or_an_expanded_variable_is_reported(self, unit: FakeUnit) -> None:
        path = unit.drop_in("[Service]\nExecStart=\nExecStart=/usr/bin/etcd --data-dir=/d -force-new-cluster\n")
        (hazard,) = config(unit.show("/usr/bin/etcd --data-dir=/d -force-new-cluster")).hazards
        assert hazard.where == f"{path}:3"
        env = unit.folder / "default"
        env.write_text('X=1\nOPTS="--data-dir /d --force-new-cluster=true"\n')
        other = FakeUnit(unit.folder)
        (hazard,) = config(other.show("etcd $OPTS", more=f"EnvironmentFiles={env} (ignore_errors=no)\n")).hazards
        assert hazard.where == f"{env}:2 (OPTS)"

    @pytest.mark.parametrize("text", ["force-new-cluster: true", '"force-new-cluster" : yes'])
    def test_key_in_a_config_file_is_reported(self, tmp_path: Path, text: str) -> None:
        path = tmp_path / "etcd.yaml"
        path.write_text(f"name: m1\ndata-dir: /d\n# left over\n{text}\n")
        member_config = process.read_config(LocalConnection(), ProcessDeployment(config=str(path), log="/l"))
        assert [hazard.where for hazard in member_config.hazards] == [f"{path}:4"]

    def test_flag_in_a_manifest_is_reported(self, tmp_path: Path) -> None:
        path = tmp_path / "etcd.yaml"
        path.write_text(POD)
        member_config = staticpod.read_config(
            LocalConnection(), StaticPodDeployment(manifests=(str(path),), pod="etcd-n1")
        )
        assert [(hazard.kind, hazard.where) for hazard in member_config.hazards] == [
            ("force-new-cluster", f"{path}:10")
        ]

    @pytest.mark.parametrize(
        ("before", "after"),
        [
            ("ETCD_FORCE_NEW_CLUSTER=true", "ETCD_FORCE_NEW_CLUSTER=false"),
            ("export ETCD_FORCE_NEW_CLUSTER='1'", "export ETCD_FORCE_NEW_CLUSTER='false'"),
            ('Environment="A=true" "ETCD_FORCE_NEW_CLUSTER=T"', 'Environment="A=true" "ETCD_FORCE_NEW_CLUSTER=false"'),
            ("    - --force-new-cluster", "    - --force-new-cluster=false"),
            ('OPTS="-force-new-cluster --pre-vote"', 'OPTS="-force-new-cluster=false --pre-vote"'),
            ('  --force-new-cluster="true" \\', '  --force-new-cluster="false" \\'),
            ("--force-new-cluster=$FORCE --pre-vote", "--force-new-cluster=false --pre-vote"),
            ('ETCD_FORCE_NEW_CLUSTER="${FORCE}"', 'ETCD_FORCE_NEW_CLUSTER="false"'),
        ],
    )
    def test_printed_fix_changes_only_the_value(self, tmp_path: Path, before: str, after: str) -> None:
        path, link = tmp_path / "settings", tmp_path / "link"
        path.write_text(f"{before}\n")
        link.symlink_to(path)
        if "ETCD_" in before:
            entry = hazards.from_variable("ETCD_FORCE_NEW_CLUSTER", "true", f"{link}:1")
        else:
            entry = hazards.from_flag(settings.parse_flags(["etcd", "--force-new-cluster"])[0], f"{link}:1 (OPTS)")
        forced = dataclasses.replace(sound(1), config=hazards.with_hazards(sound(1).config, [entry]))
        surveyed = survey(forced, sound(2), sound(3))
        with pytest.raises(Refused) as err:
            make_plan(surveyed, decide(surveyed), run="r1", bin_dir="/opt/etcd")
        subprocess.run(err.value.hint.split("`")[1], shell=True, check=True)
        assert path.read_text() == f"{after}\n"

    @pytest.mark.parametrize("line", ["--force-new-cluster=false", "--force-new-cluster=0"])
    def test_false_value_is_not_a_hazard(self, unit: FakeUnit, line: str) -> None:
        assert config(unit.show(f"etcd --data-dir=/d {line}")).hazards == ()


POD = """apiVersion: v1
kind: Pod
metadata: {name: etcd}
spec:
  containers:
  - name: etcd
    command:
    - etcd
    - --data-dir=/var/lib/etcd
    - --force-new-cluster
    volumeMounts: [{mountPath: /var/lib/etcd, name: d}]
  volumes: [{name: d, hostPath: {path: /var/lib/etcd}}]
"""


class TestOtherHazards:
    """Other settings that are hazardous regardless of the data on disk."""

    def test_unsafe_no_fsync_is_a_danger_but_not_a_refusal(self, unit: FakeUnit) -> None:
        member_config = config(unit.show("etcd --data-dir=/d --unsafe-no-fsync"))
        assert member_config.unsafe_no_fsync
        assert [(hazard.kind, hazard.level, hazard.refuses) for hazard in member_config.hazards] == [
            ("unsafe-no-fsync", "danger", False)
        ]
        assert not config(
            unit.show("etcd --data-dir=/d", more="Environment=ETCD_UNSAFE_NO_FSYNC=false\n")
        ).unsafe_no_fsync
        assert config(unit.show("etcd --data-dir=/d", more="Environment=ETCD_UNSAFE_NO_FSYNC=true\n")).unsafe_no_fsync

    def test_variable_shadowed_by_its_flag_is_refused(self, unit: FakeUnit) -> None:
        """etcd does not start if both are set, even to the same value."""
        more = "Environment=ETCD_NAME=m1 ETCD_UNSUPPORTED_ARCH=arm64\n"
        (hazard,) = config(unit.show("etcd --name=m1 --data-dir=/d", more=more)).hazards
        assert (hazard.kind, hazard.setting, hazard.refuses) == ("shadowed", "ETCD_NAME", True)

    def test_enable_v2_is_a_hazard(self, unit: FakeUnit) -> None:
        """The v2 store may have data that is not in any db."""
        assert kinds(config(unit.show("etcd --data-dir=/d --enable-v2"))) == ["enable-v2"]

    @pytest.mark.parametrize("value", ["-1", "--quota-backend-bytes=-1"])
    def test_flag_value_may_start_with_a_dash(self, value: str) -> None:
        """A flag that takes a value always consumes the next word. A boolean flag never does."""
        words = ["etcd", "--pre-vote", "--quota-backend-bytes", value, "--name", "x"]
        parsed = settings.from_flags(words)
        assert parsed == {"pre-vote": "true", "quota-backend-bytes": value, "name": "x"}
        assert settings.stray_argument([*words, "--pre-vote", "false"]) == "false"

    def test_hazards_and_feature_gates_serialize_to_json(self, unit: FakeUnit) -> None:
        member_config = config(
            unit.show("etcd --data-dir=/d --force-new-cluster --feature-gates=InitialCorruptCheck=true,X=true")
        )
        assert [(setting.by, setting.known_in) for setting in member_config.settings if setting.by == "gate"] == [
            ("gate", ("3.6", "3.7", "3.8")),
            ("gate", ()),
        ]
        assert json.dumps(dataclasses.asdict(member_config))


def with_settings(node: MemberEvidence, *, flags: str = "", variables: str = "", **more: object) -> MemberEvidence:
    """Return the member with these flags, variables and configuration fields."""
    assert isinstance(node.config, MemberConfig)
    entries = [
        *(
            hazards.from_variable(name, value, "/env:1")
            for name, _, value in (v.partition("=") for v in variables.split())
        ),
        *(hazards.from_flag(flag, "/unit:7") for flag in settings.parse_flags(["etcd", *flags.split()])),
    ]
    return dataclasses.replace(node, config=dataclasses.replace(hazards.with_hazards(node.config, entries), **more))  # type: ignore[arg-type]


def with_version(node: MemberEvidence, version: str) -> MemberEvidence:
    """Return the member with etcd binaries of this version."""
    return dataclasses.replace(node, tools=dataclasses.replace(TOOLS, version=version))


def findings_text(surveyed: Survey, name: str) -> str:
    """Return the level and text of each finding about a member, one per line."""
    return "\n".join(
        f"{finding.level}: {finding.text}" for finding in decide(surveyed).findings if finding.subject == name
    )


class TestVerdict:
    """The findings and refusals that hazardous settings cause."""

    def test_force_new_cluster_blocks_recovery_of_a_stopped_cluster(self) -> None:
        surveyed = survey(sound(1), with_settings(sound(2), flags="--force-new-cluster"), sound(3))
        verdict = decide(surveyed)
        assert verdict.kind == model.START_AS_IS
        assert "danger: /unit:7: --force-new-cluster=true" in findings_text(surveyed, "m2")
        with pytest.raises(Refused) as err:
            make_plan(surveyed, verdict, run="r1", bin_dir="/opt/etcd")
        assert "m2: /unit:7 has --force-new-cluster=true" in err.value.message
        assert re.fullmatch("on host2, turn the setting off with `sed .* /unit`", err.value.hint)
        live_members = [dataclasses.replace(member, live=alive(int(member.name[1]))) for member in surveyed.members]
        assert decide(survey(*live_members)).refusal == ""

    @pytest.mark.parametrize(
        ("version", "flags", "stops"),
        [
            ("3.5.30", "--enable-v2 --experimental-initial-corrupt-check", False),
            ("3.6.16", "--experimental-initial-corrupt-check", False),
            ("3.6.16", "--enable-v2=false", True),
            ("3.7.3", "--experimental-initial-corrupt-check", True),
            ("3.4.23", "--feature-gates=InitialCorruptCheck=true", True),
            ("3.6.16", "--feature-gates=PriorityRequest=true", True),
            ("3.7.3", "--feature-gates=PriorityRequest=true", False),
            ("3.4.24", "--tls-min-version=TLS1.3", True),
            ("3.4.25", "--tls-min-version=TLS1.2 --tls-max-version=TLS1.3 --listen-client-http-urls=http://a:1", False),
            ("3.4.31", "--next-cluster-version-compatible", False),
            ("3.5.7", "--tls-min-version=TLS1.3", True),
            ("3.7.3", "--max-snapshots=5 --v2-deprecation=write-only", False),
            ("3.8.0", "--max-snapshots=5", True),
            ("3.8.0", "--v2-deprecation=write-only", True),
            ("3.9.0", "--enable-v2", False),
        ],
    )
    def test_flag_unknown_to_the_installed_etcd_blocks_recovery(self, version: str, flags: str, stops: bool) -> None:
        """Flags are not checked for an etcd version that requorum does not know."""
        members = [member(n, db(90, version=f"{version[:3]}.0"), log(n, 100)) for n in (1, 2, 3)]
        surveyed = survey(*(with_version(with_settings(member, flags=flags), version) for member in members))
        assert decide(surveyed).refusal_code == ("unknown-flag" if stops else "")
        assert ("unknown-flag" in finding_codes(decide(surveyed), "m1")) is stops

    @pytest.mark.parametrize(("version", "code"), [("3.5.30", "hazardous-setting"), ("3.6.16", "")])
    def test_invalid_value_blocks_recovery_only_if_etcd_reads_it(self, version: str, code: str) -> None:
        members = [member(n, db(90, version=f"{version[:3]}.0"), log(n, 100)) for n in (1, 2, 3)]
        surveyed = survey(*(with_version(with_settings(m, variables="ETCD_ENABLE_V2=no"), version) for m in members))
        assert decide(surveyed).refusal_code == code

    def test_unknown_variables_are_only_reported(self) -> None:
        """etcd ignores them."""
        node = with_settings(
            sound(1), variables="ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=true ETCD_UNSUPPORTED_ARCH=arm64"
        )
        members = [dataclasses.replace(m, db=db(90, version="3.7.0")) for m in (node, sound(2), sound(3))]
        surveyed = survey(*(with_version(m, "3.7.3") for m in members))
        assert decide(surveyed).refusal == ""
        assert "info: etcd 3.7.3 ignores these unknown settings: ETCD_EXPERIMENTAL_INITIAL" in findings_text(
            surveyed, "m1"
        )
        assert "UNSUPPORTED_ARCH" not in findings_text(surveyed, "m1")

    @pytest.mark.parametrize(("quota", "level"), [(1 << 20, "danger"), (4 << 30, "")])
    def test_db_above_the_configured_or_default_quota_is_a_danger(self, quota: int, level: str) -> None:
        big = dataclasses.replace(db(90), total_size=(2 << 30) + 4096)
        node = with_settings(member(1, big, log(1, 100)), quota=quota)
        findings = [(finding.code, finding.level) for finding in decide(survey(node, sound(2), sound(3))).findings]
        assert findings == ([("quota-exceeded", level)] if level else [])
        default = with_settings(member(1, big, log(1, 100)), quota=settings.DEFAULT_QUOTA)
        assert "etcd's default for quota-backend-bytes" in findings_text(survey(default, sound(2), sound(3)), "m1")

    @pytest.mark.parametrize(
        ("state", "others", "level"),
        [
            ("new", "m1=http://a:1", "danger"),
            ("new", "m1=http://a:1,m2=http://b:1", "warning"),
            ("existing", "", ""),
        ],
    )
    def test_empty_member_that_would_bootstrap_is_reported_if_others_have_data(
        self, state: str, others: str, level: str
    ) -> None:
        node = lost(1)
        assert isinstance(node.place, DiskLayout)
        empty = with_settings(
            dataclasses.replace(node, place=dataclasses.replace(node.place, used=0)),
            state=state,
            initial_cluster=others,
        )
        findings = decide(survey(empty, sound(2), sound(3))).findings
        assert [finding.level for finding in findings if finding.code == "would-bootstrap"] == (
            [level] if level else []
        )
        assert "would-bootstrap" not in finding_codes(decide(survey(empty, lost(2), lost(3))))

    def test_unresolved_name_blocks_recovery_only_if_a_member_uses_it(self) -> None:
        node = with_settings(sound(1), peer_urls=("http://etcd-a.internal:2380",))
        unresolved = dataclasses.replace(node, unresolved=("etcd-a.internal",))
        alone = survey(unresolved, sound(2), sound(3))
        assert {it.level for it in decide(alone).findings if it.code == "unresolved-name"} == {"warning"}
        surveyed = survey(
            dataclasses.replace(lost(1), config=node.config, unresolved=("etcd-a.internal",)), sound(2), lost(3)
        )
        with pytest.raises(Refused) as err:
            make_plan(surveyed, decide(surveyed), run="r1", bin_dir="/opt/etcd")
        assert "do not resolve on host1: etcd-a.internal" in err.value.message
        one_way = survey(node, *(dataclasses.replace(sound(n), unresolved=("etcd-a.internal",)) for n in (2, 3)))
        assert {it.level for it in decide(one_way).findings if it.code == "unresolved-name"} == {"warning"}
        gone = dataclasses.replace(sound(1), unresolved=("gone.internal",))
        surveyed = survey(gone, sound(2), sound(3))
        assert make_plan(surveyed, decide(surveyed), run="r1", bin_dir="/opt/etcd").kind == "start as is"
        assert "gone.internal" in findings_text(surveyed, "m1")


class TestUpgrade:
    """The binaries have a different minor version than the etcd that wrote the data."""

    def of(self, *versions: str, data: str = "3.5.0", hole: bool = False) -> Survey:
        """Return a survey of systemd members with binaries of these versions."""
        members = []
        for number, version in enumerate(versions, 1):
            wal = log(number, 100, hole=50) if hole else log(number, 100)
            node = member(number, db(90, version=data), wal)
            tools = Binaries(etcd="/b/etcd", etcdctl="/b/etcdctl", etcdutl="/b/etcdutl", version=version)
            unit = SystemdDeployment(argv=("/opt/bin/etcd",), wanted=True)
            members.append(dataclasses.replace(node, tools=tools, deployment=unit))
        return survey(*members)

    @pytest.mark.parametrize("versions", [("3.6.16", "3.6.16", "3.6.16"), ("3.5.30", "3.6.16", "3.5.30")])
    def test_start_as_is_warns_about_each_member_that_would_upgrade(self, versions: tuple[str, ...]) -> None:
        surveyed = self.of(*versions)
        plan = make_plan(surveyed, decide(surveyed), run="r1", bin_dir="/opt/etcd")
        assert plan.kind == "start as is"
        warned = [warning for warning in plan.warnings if "would upgrade the data" in warning]
        assert len(warned) == sum(version.startswith("3.6") for version in versions)

    def test_rebuild_during_an_upgrade_uses_the_older_binaries(self) -> None:
        """Each member still starts with its own binaries."""
        surveyed = self.of("3.6.16", "3.5.30", "3.6.16", hole=True)
        plan = make_plan(surveyed, decide(surveyed), run="r1", bin_dir="/opt/etcd")
        assert (plan.kind, plan.source_on) == ("rebuild", "m2")
        assert [member.tools.minor for member in plan.members] == ["3.6", "3.5", "3.6"]

    def test_rebuild_with_only_newer_binaries_is_refused(self) -> None:
        surveyed = self.of("3.6.16", "3.6.16", "3.6.16", hole=True)
        verdict = decide(surveyed)
        assert verdict.kind == model.REBUILD
        with pytest.raises(Refused) as err:
            make_plan(surveyed, verdict, run="r1", bin_dir="/opt/etcd")
        assert "m1 3.6.16, m2 3.6.16, m3 3.6.16" in err.value.message
        assert "install version 3.5 of etcd and etcdctl in /opt/bin on host1" in err.value.hint
        intact = self.of("3.6.16", "3.6.16", "3.6.16")
        verdict = decide(intact)
        with pytest.raises(Refused, match="different minor version"):
            make_plan(intact, verdict, run="r1", bin_dir="/opt/etcd", source_id=verdict.sources[0].id)

    @pytest.mark.parametrize(("data", "version"), [("3.6.0", "3.5.30"), ("3.4.0", "3.6.16"), ("3.5.0", "4.6.0")])
    def test_downgrade_or_skipped_version_is_refused(self, data: str, version: str) -> None:
        verdict = decide(self.of(version, version, version, data=data))
        assert verdict.kind == model.START_AS_IS
        assert f"etcd {data[:3]}" in verdict.refusal
        assert f"version {data[:3]} of etcd and etcdctl in /opt/bin" in verdict.refusal_hint


def test_hazard_setting_and_pod_summary_defaults() -> None:
    hazard = Hazard(kind="k", setting="s", where="w", effect="e", remedy="r", level="danger")
    assert not hazard.refuses
    assert Setting(name="n", spelled="s", where="w", by="key").known_in == ()
    assert manifest.detect_etcd(POD.encode(), "etcd.yaml") == manifest.PodSummary(
        name="etcd", host_paths=("/var/lib/etcd",)
    )
