"""The fleet's metrics and alert rules."""

import json
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from lab.tools import promtool
from requorum.base.errors import UsageError
from requorum.cli.fleet import metrics
from requorum.features.fleet.definition import fleet_file
from requorum.features.fleet.workflows.status import status
from tests.features.fleet.stored import put, scope_of

RULES = Path(__file__).parents[3] / "contrib/prometheus/fleet-alerts.yaml"
HOSTILE = 'a"} 1 \\ 柏林'


def test_hostile_names_stay_inside_their_label(tmp_path):
    scope = scope_of(tmp_path, HOSTILE)
    put(scope, "check", "ok")
    families = {family.name: family for family in text_string_to_metric_families(metrics.render(status(scope)))}
    samples = families["requorum_fleet_overdue"].samples
    found = [(sample.labels["etcd_cluster"], sample.labels["operation"], sample.value) for sample in samples]
    assert found == [(HOSTILE, "check", 0), (HOSTILE, "backup", 1)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "minute", "alerts"),
    [
        ("ok", 110, []),
        ("ok", 150, ["ClusterOverdue"]),
        ("ok", 260, ["MetricsMissing"]),
        ("down", 10, ["ClusterFailing"]),
        ("error", 10, ["CommandFailed"]),
        ("warning", 70, ["ClusterWarning"]),
    ],
)
def test_alerts_fire_once_although_the_metrics_are_never_refreshed(tmp_path, state, minute, alerts):
    scope = scope_of(tmp_path, HOSTILE, check_every=3600, backup_every=0)
    put(scope, "check", "ok" if state == "error" else state)
    report = status(scope)
    rows = (replace(report.clusters[0], last_check="1970-01-01T00:01:00Z"),)  # promtool's clock starts at 0
    texts = [metrics.render(replace(report, command=command, clusters=rows)) for command in ("status", "check")]
    if state == "error":
        with pytest.raises(UsageError), metrics.recording_failure(tmp_path / "fleet.prom"):
            fleet_file.load(tmp_path / "missing.yaml")
        texts[0] = (tmp_path / "fleet.prom").read_text()
    subprocess.run([promtool.binary(), "check", "metrics"], input=texts[0], text=True, check=True)
    samples = dict(line.rsplit(" ", 1) for line in "".join(texts).splitlines() if line[0] != "#")
    series = [{"series": name, "values": f"{float(value):f}+0x200"} for name, value in samples.items()]
    expected = [{"labels": f'{{alertname="EtcdFleet{alert}"}}', "value": 1} for alert in alerts]
    query = {
        "expr": 'sum by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": f"{minute}m",
        "exp_samples": expected,
    }
    case = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    (tmp_path / "case.yaml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [case]}))
    assert subprocess.run([promtool.binary(), "test", "rules", tmp_path / "case.yaml"], check=False).returncode == 0
