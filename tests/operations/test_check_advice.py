"""``check`` blames the right host, and suggests a command that works."""

from dataclasses import replace

import pytest

from requorum.operations.health import check
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import Situation
from requorum.survey.evidence.model import Certificate, OffHost
from requorum.verdict.checks import clocks
from requorum.verdict.decide import decide
from requorum.verdict.explain import renewal
from tests.helpers.clusters import cluster, damaged, host, serving, stopped, unreachable
from tests.helpers.evidence import peers

DAY = 86400.0
NOW, YEARS = 20000 * DAY, 1095 * DAY


def with_clocks(*ahead, expires=NOW + 365 * DAY):
    certificate = Certificate(path="/tls/server.crt", not_before=NOW - 30 * DAY, not_after=expires)
    return cluster(
        *(serving(n, clock=NOW + skew, certificates=(certificate,)) for n, skew in enumerate(ahead, 1)),
        hosts=[host(f"host{n}", clock_ahead=skew) for n, skew in enumerate(ahead, 1)],
    )


def findings(survey):
    return check.evaluate(survey, decide(survey), None, "").findings


@pytest.mark.parametrize(
    ("ahead", "wrong"),
    [
        ((0, -YEARS, 0), {"host2"}),
        ((0, YEARS, 0), {"host2"}),
        ((-YEARS, -YEARS, 0), {"host1", "host2"}),
        ((-YEARS, 0, YEARS), {"host1", "host3"}),
        pytest.param((60, 60, 60, 0), {"host4"}, id="the operator's clock is outvoted"),
        ((YEARS, YEARS, YEARS), set()),
        ((-1, 0, 1), set()),
        ((-1, 0, 1.5), {"host3"}),
    ],
)
def test_the_clock_warning_names_the_hosts_that_are_wrong(ahead, wrong):
    assert {finding.subject for finding in clocks.clock_findings(with_clocks(*ahead))} == wrong


@pytest.mark.parametrize("ahead", [(0, -YEARS, 0), (0, YEARS, 0), (0, 360 * DAY, 0), (YEARS, YEARS, YEARS)])
def test_a_wrong_clock_is_no_reason_to_renew_certificates(ahead):
    certificate_findings = [
        finding for finding in findings(with_clocks(*ahead)) if finding.code.startswith("certificate-")
    ]
    assert certificate_findings
    assert all(finding.fix.endswith(clocks.SET_CLOCK) for finding in certificate_findings)


def test_a_certificate_that_has_expired_by_every_clock_is_renewed():
    results = findings(with_clocks(0, YEARS, 0, expires=NOW - DAY))
    assert [
        "the tool that issued it" in finding.fix for finding in results if finding.code == "certificate-expired"
    ] == [True] * 3


@pytest.mark.parametrize(
    ("off", "missing"),
    [((), ["m3"]), ((OffHost(name="node3", address="10.0.0.3"),), []), ((OffHost(name="x", address="x"),), [])],
    ids=["no host", "its host is off", "a host that may be its own is off"],
)
def test_member_is_reported_missing_unless_it_may_be_on_a_powered_off_host(off, missing):
    results = findings(replace(cluster(serving(1), serving(2)), powered_off=off))
    assert [finding.subject for finding in results if finding.code == "member-not-surveyed"] == missing


@pytest.mark.parametrize(
    ("others", "command"),
    [
        ((serving(1), serving(2)), "requorum member replace m3"),
        ((stopped(1), stopped(2)), "requorum recover"),
        ((serving(1), stopped(2)), "requorum survey --verify"),
        (tuple(serving(n, peers(1, 2, 3, 4, learners=[4])) for n in (1, 2)), "requorum survey --verify"),
    ],
    ids=["quorum", "all are down", "no quorum", "another learner"],
)
def test_replacement_is_suggested_only_if_it_would_be_accepted(others, command):
    survey = cluster(*others, damaged(3))
    now = Situation(survey=survey, verdict=decide(survey), bin_dir="/opt")
    assert next_step.for_member(now, "m3").command == command


@pytest.mark.parametrize("learner", [False, True])
@pytest.mark.parametrize(
    ("third", "command"),
    [
        ((damaged(3),), "requorum member replace m3"),
        ((unreachable(3),), "requorum member replace host3"),
        ((), "etcdctl member remove 9"),
    ],
    ids=["its host answers", "its host is down", "it has no host"],
)
def test_a_member_that_never_started_is_replaced_if_it_has_a_host(third, command, learner):
    listed = (*peers(1, 2), replace(peers(3)[0], id=9, name="", learner=learner))
    survey = cluster(serving(1, listed), serving(2, listed), *third)
    (finding,) = [finding for finding in findings(survey) if finding.code == "member-unstarted"]
    assert finding.text.split("`")[1::2] == [command]


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("apiserver-kubelet-client.crt", renewal.KUBEADM),
        ("admin.conf", renewal.KUBEADM),
        ("ca.crt", renewal.AUTHORITY),
        ("front-proxy-ca.crt", renewal.AUTHORITY),
        ("kubelet-client-current.pem", renewal.KUBELET),
        ("kubelet.conf", renewal.EMBEDDED),
        ("webhook.crt", renewal.OTHER),
    ],
)
def test_kubeadm_is_advised_only_for_what_it_renews(name, advice):
    assert renewal.kubernetes_advice(f"/etc/kubernetes/{name}") == advice


def test_the_ca_of_etcd_gets_its_own_advice():
    survey = with_clocks(0, 0, 0, expires=NOW + DAY)
    first, *rest = survey.members
    leaf = first.certificates[0]
    first = replace(first, certificates=(leaf, replace(leaf, path="/etc/ssl/etcd/ssl/ca.pem")))
    results = findings(replace(survey, members=(first, *rest)))
    texts = [finding.fix for finding in results if finding.code == "certificate-expiring"]
    assert "the tool that issued it" in texts[0]
    assert renewal.AUTHORITY in texts[1]
