"""Nothing that lives is stopped by a run: what answers with a leader is found before anything is locked, fenced or stopped.

The survey looked too; but a quorum can come back between the survey and the fence, and a count of voters can be wrong. The
operator's own word for stopping what lives is ``requorum fence``.
"""

from collections.abc import Sequence

from requorum.errors import Refused, RequorumError
from requorum.evidence.model import LiveEvidence, Peer
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.procedures.model import Plan, PlanMember
from requorum.run.support.context import Context
from requorum.survey.member import health, status
from requorum.verdict.explain.text import who_leads


class Lives(Refused):
    """etcd serves, and nothing was stopped"""

    default_code = "cluster-live"


def refuse_living(context: Context, members: Sequence[PlanMember], changed: str = "") -> None:
    """Raise Refused when one of these members answers with a leader; nothing once the run has moved or started any.

    ``changed`` says what this run may have stopped already, empty for nothing.
    A replacement and a shutdown happen while the cluster lives: their plans are not looked at.
    """
    if context.plan.kind == "replace member" or context.plan.switches or context.data_moved or not members:
        return
    answers = parallel_map(lambda member: _leads(context, member), members)
    alive = [member.name for member, answer in zip(members, answers, strict=True) if answer]
    if alive:
        begun = bool(changed)
        back = f" (requorum rollback {context.plan.run} takes back what this run has begun)" if begun else ""
        raise (Refused if begun else Lives)(
            f"{who_leads(alive)}: a recovery stops nothing that lives",
            code="cluster-live",
            changed=changed or "nothing was stopped or changed",
            hint="look at what it serves: requorum check; if that is to be given up all the same: requorum fence stops it, "
            f"then plan again{back}",
        )


def answering(context: Context, members: Sequence[PlanMember]) -> str:
    """A client or peer URL of these members, whose hosts cannot be reached, at which something listens; empty for none. It is
    tried from every host that can be reached."""
    away = {*context.journal.absent, *context.journal.left_out, *(member.host for member in members)}
    others = [context.host(member) for member in context.plan.members if member.host not in away]
    urls = [url for member in members for url in (member.config.endpoint, *member.config.peer_urls)]
    tried = [(host, url) for url in urls for host in (others or [LocalConnection()])]
    found = _answers(tried)
    return next((url for (_, url), answered in zip(tried, found, strict=True) if answered), "")


def refuse_answering(plan: Plan, listed: Sequence[Peer], hosts: Sequence[Connection]) -> None:
    """Raise Refused where the member that a plan takes for lost answers one of these hosts, at a URL that the cluster lists."""
    urls = {url for peer in listed if plan.lost and peer.id == plan.replaces for url in peer.peer_urls}
    tried = [(host, url) for url in sorted(urls) for host in hosts]
    for (host, url), answered in zip(tried, _answers(tried), strict=True):
        if answered:
            raise Refused(
                f"{plan.lost} is not lost: {url} answers (asked from {host.name})",
                code="member-running",
                changed="no member was removed",
                hint="check the name; if it is to go all the same, stop that etcd first",
            )


def _answers(tried: Sequence[tuple[Connection, str]]) -> list[bool]:
    """Probe each URL from its host. Raises RequorumError if no host could probe a URL: that does not show that it is silent."""
    probed: set[str] = set()
    failures: dict[str, str] = {}

    def probe(host: Connection, url: str) -> bool:
        try:
            answered = status.answers(host, url)
        except (RequorumError, OSError) as err:
            failures[url] = str(err)
            return False
        probed.add(url)
        return answered

    found = parallel_map(lambda pair: probe(*pair), tried)
    if url := min(failures.keys() - probed, default=""):
        raise RequorumError(f"cannot tell whether {url} answers: {failures[url]}", hint="rerun the command")
    return found


def _leads(context: Context, member: PlanMember) -> bool:
    """Whether a member serves: by its own health, which needs no program, else by its status."""
    host, config = context.host(member), member.config
    try:
        if health.check(host, config, lambda: context.tools(member)).serving:
            return True
        if not status.answers(host, config.endpoint):
            return False
        answer = status.ask(host, config, context.tools(member))
    except RequorumError:
        return False  # it cannot be reached: the step itself says so
    return isinstance(answer, LiveEvidence) and bool(answer.leader)
