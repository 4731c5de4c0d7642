"""What a repair of kubeadm hosts changes, what it refuses, and the recovery that is planned with it."""

import json
import re
import subprocess
from dataclasses import replace
from datetime import UTC, datetime

import msgspec
import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from requorum.base.errors import Refused, UsageError
from requorum.base.serialization import decoding
from requorum.cli.terminal import wrapping
from requorum.deployments.staticpod.values import ControlPod, StaticPodDeployment
from requorum.hosts.system.peer_transfer import PeerTls
from requorum.plans import outage, recover, repair_advice, repaired_survey, repairs
from requorum.plans.choices import Choices
from requorum.plans.model import Plan
from requorum.runs.engine import runbook
from requorum.runs.support import kubeadm_phases
from requorum.survey.evidence.kubeadm import NO_REPAIR, Installation, Issued, Move, Setup, substitute
from requorum.survey.evidence.model import Binaries, Certificate, HostEvidence
from requorum.survey.evidence.start import StartFacts
from requorum.verdict.cluster.addresses import suggest_addresses
from requorum.verdict.decide import decide
from tests import suggested
from tests.helpers import evidence

NOW, DAY = 1767225600.0, 86400
PKI, ETCD, SERVER = "/etc/kubernetes/pki", "/etc/kubernetes/manifests/etcd.yaml", "/etc/kubernetes/manifests/api.yaml"
ADMIN, FLAGS = "/etc/kubernetes/admin.conf", "/var/lib/kubelet/kubeadm-flags.env"
SETUP = Setup(version="v1.31.4", node="n", kubelet_pem="/var/lib/kubelet/pki/kubelet-client-current.pem")


def issued(name, days, names=(), **changes):
    certificate = Certificate(path=SETUP.files_of(name)[0], not_after=NOW + days * DAY, names=names)
    ca = Certificate(path=f"{SETUP.ca_of(name)}.crt", not_after=NOW + 3000 * DAY)
    return replace(Issued(name=name, certificate=certificate, ca=ca), **changes)


def host(number, now=None, days=100, **changes):
    """Return a host that was installed at 10.0.0.NUMBER, with the first host as the control plane endpoint."""
    own, endpoint = f"10.0.0.{number}", "10.0.0.1"
    certificates = (
        issued("apiserver", days, ("api.example.org", "kubernetes.default.svc.site", own, endpoint)),
        issued("etcd-peer", days, (own,)),
        issued("admin.conf", days),
        issued("kubelet", days),
    )
    installation = Installation(
        host=f"host{number}",
        setup=SETUP,
        clock=NOW,
        addresses=(now or own,),
        advertised=(own,),
        issued=certificates,
        manifests={ETCD: (own, endpoint), SERVER: (own,)},
        settings={FLAGS: (own,)},
        kubeconfigs={ADMIN: (endpoint,)},
    )
    return replace(installation, **changes)


def survey_of(hosts, **changes):
    members, numbers = [], range(1, len(hosts) + 1)
    for number, installation in zip(numbers, hosts, strict=True):
        missing = tuple({f"10.0.0.{number}"} - {*installation.addresses})
        member = replace(
            evidence.sound(number, of=numbers),
            deployment=StaticPodDeployment(manifests=(ETCD,), node_ip=f"10.0.0.{number}"),
            tools=Binaries(etcd="/bin/etcd", etcdctl="/bin/etcdctl", etcdutl="/bin/etcdutl", version="3.5.30"),
            start=StartFacts(kubeadm=True, host_addresses=installation.addresses, missing_addresses=missing),
            certificates=tuple(item.certificate for item in installation.issued if item.name == "etcd-peer"),
            clock=NOW,
        )
        members.append(replace(member, **changes))
    pod = ControlPod(manifest=SERVER, program="kube-apiserver", pod="api", namespace="kube-system", socket="")
    found = tuple(HostEvidence(name=it.host, roles=("etcd",), pods=(pod,)) for it in hosts)
    return replace(evidence.survey(*members), hosts=found)


def choose(hosts, *, renew=False, survey=None, **addresses):
    return repairs.choose(survey or survey_of(hosts), hosts, renew=renew, addresses=addresses)


def plan_for(survey, repair):
    after = repaired_survey.predict(survey, repair)
    return repairs.add_to(recover.make_plan(after, decide(after), run="20260101-000000-abcd", bin_dir=""), repair, ())


def hosts_of(plan, kind):
    return [step.host for phase in plan.phases for step in phase.steps if step.kind == kind]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a=https://10.0.0.1:2380,b=https://10.0.0.2:2380", "a=https://10.0.0.2:2380,b=https://10.0.0.1:2380"),
        ('KUBELET_KUBEADM_ARGS="--node-ip=10.0.0.1,fd00::1"', 'KUBELET_KUBEADM_ARGS="--node-ip=10.0.0.2,fd00::9"'),
        ("server: https://[fd00::1]:6443", "server: https://[fd00::9]:6443"),
        ("10.0.0.11 110.0.0.1 fd00::10", None),
        ("    image: 10.0.0.1:5000/etcd:3.5.30-0", None),
        ("imageRepository: 10.0.0.1:5000", None),
    ],
)
def test_only_whole_addresses_are_replaced_and_the_printed_command_agrees(text, expected):
    moves = {"10.0.0.1": "10.0.0.2", "10.0.0.2": "10.0.0.1", "fd00::1": "fd00::9"}
    by_hand = subprocess.check_output(["sed", repair_advice.sed_script(moves)], input=text, text=True)
    assert substitute(text, moves) == by_hand == (expected or text)


def test_an_address_in_a_dns_name_is_kept():
    assert substitute("10.0.0.1.nip.io", {"10.0.0.1": "10.0.0.2"}) == "10.0.0.1.nip.io"


@pytest.mark.parametrize(
    "words",
    [
        ["cp1"],
        ["=10.0.0.9"],
        ["cp1=cp9"],
        ["cp1=127.0.0.1"],
        ["a=10.0.0.9", "a=10.0.0.8"],
        ["a=10.0.0.9", "b=10.0.0.9"],
    ],
)
def test_wrong_arguments_are_rejected(words):
    with pytest.raises(UsageError):
        repairs.parse_addresses(words)


def test_a_renewal_extends_what_it_can_and_leaves_a_valid_kubelet_certificate_alone():
    external = issued("front-proxy-client", 100, has_ca_key=False)
    lasting = host(3, issued=(issued("apiserver", 3000), external))
    repair = choose([host(1, days=-1), host(2, days=1), lasting], renew=True)
    assert {it.host: it.renewals for it in repair.hosts} == {
        "host1": ("apiserver", "etcd-peer", "admin.conf", "kubelet"),
        "host2": ("apiserver", "etcd-peer", "admin.conf"),
    }


EXPIRED_CA = Certificate(path=f"{PKI}/ca.crt", not_after=NOW - DAY)


@pytest.mark.parametrize(
    ("changes", "command"),
    [
        ({"issued": (issued("apiserver", -1, ca=EXPIRED_CA),)}, f"-signkey {PKI}/ca.key"),
        ({"issued": (issued("apiserver", 9, ca=EXPIRED_CA),)}, f"-signkey {PKI}/ca.key"),
        ({"issued": (issued("etcd-peer", -1, has_ca_key=False),)}, f"scp -p HOST:{PKI}/etcd/ca.key"),
        ({"issued": (issued("apiserver", -1, foreign=True),)}, f"replace {PKI}/apiserver.crt"),
        ({"obstacle": "no-kubeadm"}, "apt-get install kubeadm"),
        ({"obstacle": "old-kubeadm", "setup": replace(SETUP, version="v1.21.0")}, "kubeadm certs renew all"),
    ],
)
def test_a_renewal_that_cannot_work_is_refused_with_the_commands(changes, command):
    with pytest.raises(Refused) as caught:
        choose([host(1, days=-1, **changes)], renew=True)
    assert (caught.value.code, caught.value.changed) == ("repair-refused", "nothing was changed")
    assert command in caught.value.hint


def test_a_host_from_another_installer_is_refused_with_the_commands():
    survey = survey_of([host(1, "10.0.0.9", days=-1)])
    (member,) = survey.members
    peer = PeerTls(ca="/ssl/ca.pem", cert=f"{PKI}/etcd/peer.crt", key=f"{PKI}/etcd/peer.key")
    config = replace(member.config, peer=peer, certificates=(peer.cert,))
    survey = replace(survey, members=(replace(member, config=config),))
    with pytest.raises(Refused) as caught:
        choose(
            [Installation(host="host1", obstacle="other-installer", clock=NOW)],
            renew=True,
            survey=survey,
            host1="10.0.0.9",
        )
    assert all(part in caught.value.hint for part in ("sed -i", "-CA /ssl/ca.pem", "IP:10.0.0.1,IP:10.0.0.9"))
    suggested.check(caught.value.hint)


def test_certificates_are_not_renewed_by_a_clock_that_is_ahead():
    hosts = [host(1, days=-1)]
    survey = survey_of(hosts)
    with pytest.raises(Refused, match="clock"):
        choose(hosts, renew=True, survey=replace(survey, hosts=(replace(survey.hosts[0], clock_ahead=400 * DAY),)))


@pytest.mark.parametrize("new", ["10.0.0.8", "fd00::9"])
def test_an_address_that_the_host_lacks_or_of_another_version_is_refused(new):
    with pytest.raises(Refused):
        choose([host(1, addresses=("10.0.0.9", "fd00::9"))], host1=new)


def test_the_endpoint_changes_on_every_host_and_certificates_keep_their_names():
    repair = choose([host(1, "10.0.0.9"), host(2), host(3)], host1="10.0.0.9")
    assert [edit.path for edit in repair.on("host1").edits] == [ETCD, SERVER, FLAGS, ADMIN]
    assert [edit.path for edit in repair.on("host2").edits] == [ETCD, ADMIN]
    node, cluster = yaml.safe_load_all(kubeadm_phases.configuration(repair.on("host1")))
    assert node["localAPIEndpoint"] == {"advertiseAddress": "10.0.0.9"}
    assert (cluster["kubernetesVersion"], cluster["networking"]) == ("v1.31.4", {"dnsDomain": "site"})
    assert {*cluster["apiServer"]["certSANs"]} == {*host(1).issued[0].certificate.names, "10.0.0.9"}
    assert [item.name for item in repair.on("host2").reissues] == ["apiserver"]


def dated(name, began, ends):
    item = issued(name, ends, ("10.0.0.1",))
    return replace(item, certificate=replace(item.certificate, not_before=NOW + began * DAY - 300))


@pytest.mark.parametrize(
    ("began", "ends", "renew", "days"),
    [
        (-100, 3550, False, 3650),
        (-10, 20, False, 30),
        (-31, -1, True, 365),
        (-731, -1, True, 730),
        (-900.4, 200, False, 365),  # renewed by a kubeadm that began it with the CA
        (-900.4, 2000, False, 2000),
    ],
)
def test_a_new_certificate_keeps_its_lifetime_and_the_plan_shows_the_dates(began, ends, renew, days):
    hosts = [host(1, "10.0.0.9", issued=(dated("apiserver", began, ends), dated("etcd-peer", -65, 300)))]
    repair = choose(hosts, renew=renew, host1="10.0.0.9")
    for name, hours in (("apiserver", days * 24), ("etcd-peer", 8760)):
        _, cluster = yaml.safe_load_all(kubeadm_phases.configuration(repair.on("host1"), name))
        assert cluster["certificateValidityPeriod"] == f"{hours}h"
    before, after = (f"{datetime.fromtimestamp(NOW + it * DAY, UTC):%F}" for it in (ends, days))
    notes = repairs.notes(plan_for(survey_of(hosts), repair))
    change = f"stays {before}" if before == after else f"changes from {before} to {after}"
    assert f"host1: the end date of apiserver {change}" in notes
    assert not [*repairs.leftovers(survey_of(hosts), hosts, repair)]


def test_an_old_kubeadm_keeps_the_type_of_key_and_warns_of_a_shorter_life():
    setup = replace(SETUP, version="v1.29.4", algorithm="ECDSA-P256")
    hosts = [host(1, "10.0.0.9", setup=setup, issued=(dated("apiserver", -100, 3550),))]
    repair = choose(hosts, host1="10.0.0.9")
    _, cluster = yaml.safe_load_all(kubeadm_phases.configuration(repair.on("host1"), "apiserver"))
    assert (cluster["featureGates"], "certificateValidityPeriod" in cluster) == ({"PublicKeysECDSA": True}, False)
    assert [it.subject for it in repairs.leftovers(survey_of(hosts), hosts, repair)] == ["host1:lifetime"]


def test_the_request_for_an_external_ca_has_every_name(tmp_path):
    key = ec.generate_private_key(ec.SECP256R1())
    (tmp_path / "apiserver.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    item = issued("apiserver", 100, ("lb.example.org", "10.0.0.1"), has_ca_key=False)
    item = replace(item, certificate=replace(item.certificate, subject="CN=kube-apiserver"))
    with pytest.raises(Refused) as caught:
        choose([host(1, "10.0.0.9", setup=replace(SETUP, pki=str(tmp_path)), issued=(item,))], host1="10.0.0.9")
    subprocess.run(["sh", "-c", re.search("`(openssl req.*?)`", caught.value.hint)[1]], check=True)
    request = x509.load_pem_x509_csr((tmp_path / "apiserver.csr").read_bytes())
    names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {str(name.value) for name in names} == {"lb.example.org", "10.0.0.1", "10.0.0.9"}


def test_the_member_list_shows_the_old_address_after_an_edit_by_hand():
    new = ("10.0.0.9",)
    hosts = [host(1, *new, advertised=new, manifests={ETCD: new, SERVER: new}, settings={FLAGS: new})]
    survey = survey_of(hosts, config=replace(evidence.config(1), peer_urls=(evidence.url(9),)))
    assert suggest_addresses(survey) == {"host1": ("10.0.0.1", ["10.0.0.9"])}
    assert [edit.path for edit in choose(hosts, survey=survey, host1="10.0.0.9").on("host1").edits] == [ADMIN]


def test_a_second_network_and_a_virtual_address_are_kept():
    first = host(1, addresses=("10.0.0.9", "192.168.0.1"), advertised=("10.0.0.100", "192.168.0.1"))
    hosts = [first, host(2, advertised=("10.0.0.100",)), host(3)]
    assert choose(hosts, host1="10.0.0.9").moves == (Move(host="host1", old="10.0.0.1", new="10.0.0.9"),)


def test_the_proposed_address_is_the_one_in_the_old_network():
    survey = survey_of([host(1, addresses=("172.17.0.1", "10.0.0.9", "fd00::9")), host(2), host(3)])
    assert suggest_addresses(survey) == {"host1": ("10.0.0.1", ["10.0.0.9", "172.17.0.1"])}


@pytest.mark.parametrize(
    ("now", "kind"),
    [
        ((9, 2, 3), "start as is"),
        ((7, 8, 9), "rebuild"),
        ((9,), "rebuild"),
        ((2, 1, 3), "rebuild"),
        ((2, 3, 4), "rebuild"),
    ],
)
def test_the_recovery_is_planned_for_the_repaired_hosts(now, kind):
    hosts = [host(number, f"10.0.0.{new}", days=-1) for number, new in enumerate(now, 1)]
    survey = survey_of(hosts)
    with pytest.raises(Refused):
        plan_for(survey, NO_REPAIR)
    addresses = {it.host: it.addresses[0] for it in hosts if it.addresses != it.advertised}
    plan = plan_for(survey, choose(hosts, renew=True, **addresses))
    assert (plan.kind, plan.dangers, plan.loss_at_most, plan.unproven) == (kind, (), 0, "")
    assert [member.config.peer_urls for member in plan.started] == [(evidence.url(new),) for new in now]
    assert hosts_of(plan, "change address") == hosts_of(plan, "renew certificates") == [it.host for it in hosts]
    assert decoding.build(json.loads(msgspec.json.encode(plan)), Plan).repairs == plan.repairs
    text = runbook.as_text(plan)
    assert all(part in text for part in ("kubeadm certs renew etcd-peer", "init phase certs apiserver", "cluster-info"))
    assert "--renew-certificates --change-address host1=" in plan.start_over


def test_a_moved_member_with_a_torn_db_rejoins():
    hosts = [host(1, "10.0.0.9"), host(2), host(3)]
    survey = survey_of(hosts)
    torn = replace(survey.members[0], db=evidence.GONE, log=evidence.GONE, tail=evidence.GONE)
    survey = replace(survey, members=(torn, *survey.members[1:]))
    plan = plan_for(survey, choose(hosts, survey=survey, host1="10.0.0.9"))
    assert (plan.kind, plan.member("m1").rejoins) == ("start as is", 1)


def test_a_serving_cluster_is_stopped_only_for_a_repair_that_it_needs():
    assert not choose([host(1)], renew=True, survey=survey_of([host(1)], live=evidence.alive(1)), host1="10.0.0.1")
    hosts = [host(1, issued=(issued("apiserver", -1),))]
    survey = survey_of(hosts, live=evidence.alive(1))
    plan = plan_for(survey, choose(hosts, renew=True, survey=survey))
    assert plan.stops_live_cluster
    assert "etcd may be serving on m1" in outage.announcement(plan)


def test_files_and_hosts_that_are_out_of_reach_get_a_warning():
    hosts = [host(1, "10.0.0.9", others={"/etc/hosts": ("10.0.0.1",)}), host(2), host(3)]
    warnings = repairs.leftovers(survey_of(hosts), hosts[:2], choose(hosts, host1="10.0.0.9"))
    assert [warning.subject for warning in warnings] == ["host1:/etc/hosts", "host3"]


def test_one_repair_of_several_leads_to_the_command_with_all():
    hosts = [host(1, "10.0.0.8", days=-1), host(2, "10.0.0.9", days=-1), host(3, days=-1)]
    after = repaired_survey.predict(survey_of(hosts), choose(hosts, host1="10.0.0.8"))
    hint = repairs.combined_hint(after, decide(after), Choices(change_address=("host1=10.0.0.8",)))
    assert suggested.commands(hint) == [
        "requorum recover --change-address host1=10.0.0.8 --change-address host2=10.0.0.9 --renew-certificates"
    ]


def test_the_command_with_a_repair_keeps_the_chosen_snapshot():
    survey = survey_of([host(1, days=-1), host(2), host(3)])
    hint = repairs.combined_hint(survey, decide(survey), Choices(source="snapshot /b.db", snapshots=("/b.db",)))
    assert suggested.commands(hint) == [
        "requorum recover --source 'snapshot /b.db' --snapshot /b.db --renew-certificates"
    ]


def test_long_commands_are_recognized_so_that_a_narrow_terminal_does_not_break_them():
    texts = [
        repair_advice.workers_expired(["w1"], "cp1").text,
        repair_advice.workers_moved(["w1"], {"10.0.0.1": "10.0.0.9"}).text,
        repair_advice.ca_expired(host(1), issued("apiserver", -1)).remedy,
    ]
    for text in texts:
        assert [text[span.start : span.end] for span in wrapping.find_commands(text)] == text.split("`")[1::2]
