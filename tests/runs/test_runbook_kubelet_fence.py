"""The runbook lifts the fence on kubelet before it starts a static pod."""

import dataclasses

from requorum.runs.steps.common import start
from tests.deployments.test_static_pods import plan, pod


def test_start_lifts_own_and_inherited_fences_but_not_another_clusters():
    recovery = plan(pod(1), pod(2), pod(3))
    host = recovery.hosts[0]
    kubelet = dataclasses.replace(host.services[0], fences=("r0-off", "other"))
    recovery = dataclasses.replace(recovery, hosts=(dataclasses.replace(host, services=(kubelet,)),))
    remove, reload, _ = start.runbook_lines(recovery, recovery.members[0])
    prefix = "/etc/systemd/system/kubelet.service.d/90-requorum-fence"
    assert remove == f"rm -f {prefix}-r0-off.conf {prefix}-r1.conf"
    assert reload.endswith("systemctl daemon-reload")
