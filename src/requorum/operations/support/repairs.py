"""Find the repairs that ``--renew-certificates``, ``--change-address`` and ``--repair-files`` ask for."""

from requorum.base.errors import RequorumError, UsageError
from requorum.base.shell.shellwords import quote
from requorum.hosts.connection import Connections
from requorum.hosts.parallel import parallel_map
from requorum.plans import names, repairs
from requorum.plans.choices import Choices
from requorum.plans.repairs import Found
from requorum.survey.evidence.kubeadm import Installation
from requorum.survey.evidence.model import HostEvidence, Survey
from requorum.survey.member import kubeadm


def find(connections: Connections, survey: Survey, choices: Choices) -> Found:
    """Inspect the hosts, and choose the repairs. The hosts of excluded members are left alone.

    Raises UsageError for a wrong argument, and Refused if a repair cannot be made.
    """
    known = names.from_survey(survey)
    addresses = {
        known.host(name, "--change-address"): new
        for name, new in repairs.parse_addresses(choices.change_address).items()
    }
    excluded = {member.host for member in survey.members if member.name in choices.without}
    hosts = [host for host in survey.hosts if not host.unreachable and host.name not in excluded]
    for name in addresses.keys() - {host.name for host in hosts}:
        raise UsageError(
            f"--change-address {quote(name)}: the host was not reached, or is excluded",
            hint="put its new address in `--hosts` or the inventory, and rerun the command",
        )

    def inspect(host: HostEvidence) -> Installation:
        member = next((member for member in survey.members if member.host == host.name), None)
        try:
            return kubeadm.inspect(connections[host.name], host, member)
        except OSError as err:
            text = f"{host.name}: cannot read {err.filename}: {err.strerror}"
            raise RequorumError(
                text, changed="nothing was changed", hint="fix the file, and rerun the command"
            ) from err

    installations = parallel_map(inspect, hosts)
    repair = repairs.choose(
        survey, installations, renew=choices.renew_certificates, addresses=addresses, files=choices.repair_files
    )
    return Found(repair, tuple(repairs.leftovers(survey, installations, repair)))
