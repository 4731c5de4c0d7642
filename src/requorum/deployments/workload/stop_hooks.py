"""Judge a pod's stop hook by its text. kubelet runs the hook whenever a takeover deletes a running pod.

Invariant: a hook that runs something unreadable may erase the data.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from requorum.base.shell import shellwords
from requorum.deployments.config import Hazard, MemberConfig
from requorum.deployments.workload.launch import Launch, read_text
from requorum.hosts.system import net
from requorum.hosts.workloads.base import Obstacle, files_run_by, text_files_in
from requorum.hosts.workloads.connection import HelperConnection

_REMOVAL = re.compile(r"\bmember\s+remove\b")
_ERASURE = re.compile(r"(?<![\w.-])(?:rm|mv|unlink|shred|truncate|dd|mkfs[.\w]*|rmtree|--?delete)(?![\w.-])([^\n;&|]*)")
_HARMLESS_FILES = re.compile(
    r"""(?:\s+(?:-f|\d?>\S*|\S*(?:member_id|\.pid|\.log|\.lock|\.sock|ready|healthy)["']?))+\s*"""
)
_IF_IT_WORKED = re.compile(r"\$\?|&&\s*$|\A[^\n]*;\s*then\b")
_OTHERWISE = re.compile(r"\b(?:else|elif|fi)\b|\|\||-ne\b|!=")
_BITNAMI_SCRIPTS = "/opt/bitnami/scripts/"
_MAX_SCRIPTS = 20
_VARIABLES = (".env", "_envs")
"""The endings of files that a script sources for their variables, if they exist."""


@dataclass(frozen=True, slots=True)
class StopHook:
    """What a hook may do.

    - ``needs_quorum``: it erases files only after etcd has removed the member
    - ``unread``: a program or script that it runs, and whose text is unknown
    """

    removes_member: bool = False
    erases_files: bool = False
    needs_quorum: bool = False
    unread: str = ""

    @property
    def doubt(self) -> str:
        """The end of a sentence that says that the hook may delete data."""
        return f", because the hook runs {self.unread}, which requorum cannot read" if self.unread else ""


def _without_comments(text: str) -> str:
    return re.sub(r"(?m)^\s*#.*", "", text)


def judge(text: str) -> StopHook:
    """Return what a hook with this command and script may do."""
    code = _without_comments(text)
    removal = _REMOVAL.search(code)
    erasures = [found for found in _ERASURE.finditer(code) if not _HARMLESS_FILES.fullmatch(found[1])]
    if not (removal and erasures):
        return StopHook(bool(removal), bool(erasures))
    gaps = [code[removal.end() : erasure.start()] for erasure in erasures]
    return StopHook(True, True, all(_IF_IT_WORKED.search(gap) and not _OTHERWISE.search(gap) for gap in gaps))


def judge_command(command: Sequence[str], read_file: Callable[[str], str]) -> StopHook:
    """Return what a hook may do, with the scripts that it runs. ``read_file`` returns "" for an unreadable file."""
    texts = [" ".join(command)]
    scripts = [path for path in text_files_in(command) if path.endswith("sh")]
    # Any other path may be run too, by a wrapper that is not known here.
    scripts += [
        word for word in texts[0].split() if re.fullmatch(r"/[\w./-]+", word) and read_file(word).startswith("#!")
    ]
    paths = [*dict.fromkeys([*files_run_by(command), *scripts])]
    for number, path in enumerate(paths):  # the list grows as scripts name others
        text = read_file(path) if path.startswith("/") and number < _MAX_SCRIPTS else ""
        if not text and path.startswith(_BITNAMI_SCRIPTS):
            text = "member remove"  # the most that any version of Bitnami's hook does
        if not text and path.endswith(_VARIABLES):
            continue
        if not text or "\0" in text:
            return replace(judge("\n".join(texts)), erases_files=True, needs_quorum=False, unread=path)
        texts.append(text)
        # Bitnami's libraries only define functions. Those that erase data are for the start script.
        called = files_run_by(script=_without_comments(text))
        paths += [other for other in called if other not in paths and not other.startswith(_BITNAMI_SCRIPTS)]
    return judge("\n".join(texts))


def read(host: HelperConnection, launch: Launch) -> StopHook:
    """Return the member's hook."""
    return judge_command(launch.description.stop_hook, lambda path: read_text(host, launch.description, path))


def hazards(host: HelperConnection, launch: Launch) -> Iterator[Hazard]:
    """Yield a warning for a hook that can cost the quorum or the data."""
    hook = read(host, launch)
    if hook.erases_files:
        effect = f"a pod that stops may delete its data{hook.doubt}"
    elif hook.removes_member and launch.description.replicas != 1:
        effect = "a pod that stops may remove its member from the cluster, so stopping several can lose the quorum"
    else:
        return
    remedy = "turn the hook off; in Bitnami's chart, set removeMemberOnContainerTermination to false"
    where = launch.description.label
    yield Hazard(kind="stop-hook", setting="preStop", where=where, effect=effect, remedy=remedy, level="warning")


def obstacles(host: HelperConnection, launch: Launch, config: MemberConfig) -> Iterator[Obstacle]:
    """Yield an obstacle if stopping the member now could make its hook delete the data that a run must keep."""
    hook = read(host, launch)
    if not (hook.erases_files and launch.description.running):
        return
    tls, peer_url = config.tls, next(iter(config.peer_urls), "")
    is_serving = host.call(net.may_have_leader, config.endpoint, tls.ca, tls.cert, tls.key, peer_url)
    if is_serving or not hook.needs_quorum:
        save = ("backup", "create") if is_serving else ("rebuild", f"{host.name}:{config.data_dir}", "-o", "FILE")
        when = " while the cluster has a leader" if hook.needs_quorum else ""
        yield Obstacle(
            f"the stop hook of {host.name} may delete its data when the pod is stopped{when}{hook.doubt}",
            f"stop the clients, and save the data with `{shellwords.requorum(*save)}`; remove the hook from the chart, "
            "and upgrade the release; the old pods still run the hook, so you may have to restore what you saved",
        )
