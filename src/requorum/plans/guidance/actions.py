"""The actions that can follow a verdict, and the facts from which :mod:`requorum.plans.guidance.next_step` chooses one.

Every action has a ``command``, which ``next:`` and the JSON reports show. Only that of a :class:`Run` or a :class:`Done`
is sure to be ready. Otherwise, its ``needs`` says what must happen first.

An action also holds the :class:`Answers` that follow from each reply to it, so the guide decides nothing.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, Literal

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import Suggestion
from requorum.inventory.inventory import Inventory
from requorum.plans import names
from requorum.plans.choices import NO_CHOICES, Choices, Exclusions
from requorum.survey.evidence.model import Survey
from requorum.verdict.model import Finding, Verdict

Fate = Literal["off", "gone", "reinstalled"]
"""What has happened to a host that is silent or has no etcd."""
Topic = Literal[
    "address",
    "backup",
    "binaries",
    "boot",
    "declined",
    "files",
    "found data",
    "host",
    "key",
    "outlier",
    "password",
    "powered off",
    "renewal",
    "restart",
    "source",
    "start",
    "timeline",
    "unread data",
    "waited",
]
"""What a question is about, or what the operator has settled."""
ENTER = ""
"""The reply of an operator who only presses Enter. It also stands for "no"."""
YES = "y"


@dataclass(frozen=True, slots=True, kw_only=True)
class Answers:
    """What the operator has said and done so far. Outside the guide, only ``choices`` are known.

    - ``backup``: the one of the chosen snapshots that the operator has typed. The others were found on the hosts.
    - ``settled``: each topic that needs no further question, with its subject.
    - ``explained``: the members' past exits that a fix by hand has dealt with, each as (member, time).
    - ``ask_password``, ``identities``, ``kit``, ``etcd_dir``, ``ignored_checks``: further options for every command.
    - ``last``: the arguments of the command that has just run or was refused, and ``failure`` its error.
    """

    choices: Choices = NO_CHOICES
    backup: str = ""
    fates: Mapping[str, Fate] = field(default_factory=dict)
    settled: frozenset[tuple[Topic, str]] = frozenset()
    explained: frozenset[tuple[str, float]] = frozenset()
    ask_password: bool = False
    identities: tuple[str, ...] = ()
    kit: str = ""
    etcd_dir: str = ""
    ignored_checks: tuple[str, ...] = ()
    last: tuple[str, ...] = ()
    failure: RequorumError | None = None

    def has(self, topic: Topic, subject: str = "") -> bool:
        """Return whether the operator has settled a topic."""
        return (topic, subject) in self.settled

    def settle(self, topic: Topic, subject: str = "") -> "Answers":
        """Return the answers with one more settled topic."""
        return replace(self, settled=self.settled | {(topic, subject)})

    def choose(self, **changes: Any) -> "Answers":
        """Return the answers with other values for some of the ``choices``."""
        return replace(self, choices=replace(self.choices, **changes))

    def power_off(self, name: str) -> "Answers":
        """Return the answers with one more host or member that is known to be powered off."""
        return self.choose(powered_off=tuple(dict.fromkeys((*self.choices.powered_off, name))))

    def with_fate(self, host: str, fate: Fate) -> "Answers":
        """Return the answers with what has happened to a host."""
        return replace(self, fates={**self.fates, host: fate})

    def after_command(self, args: tuple[str, ...], failure: RequorumError | None = None) -> "Answers":
        """Return the answers after a command has run or was refused."""
        return replace(self, last=args, failure=failure)

    def after_recovery(self, off_hosts: tuple[str, ...]) -> "Answers":
        """Return the answers that still hold once the cluster serves again.

        A rebuild changes the members' IDs, so only ``off_hosts`` stay powered off. A reinstalled host was merely
        excluded, and is surveyed again so that it can rejoin.
        """
        off = tuple(host for host in off_hosts if self.fates.get(host) != "reinstalled")
        return replace(self, choices=Choices(powered_off=off), backup="")


NO_ANSWERS = Answers()


@dataclass(frozen=True, slots=True, kw_only=True)
class Leftover:
    """An ``unfinished-run``, ``fence`` or ``lock``, with the command that clears it. A run in progress has none."""

    kind: str
    run: str
    text: str
    command: Suggestion | None


@dataclass(frozen=True, kw_only=True)
class Situation:
    """Everything on which the next action depends. The defaults mean that a fact was not looked up.

    - ``findings``: those of a check, if one has run.
    - ``bin_dir``: the operator's directory of etcd binaries.
    - ``has_key``: whether the operator has given a backup's private key, with which a run can put certificates back.
    - ``needs_password``: whether etcd's authentication is enabled, and no credentials were given.
    - ``expired``: whether Kubernetes' certificates have expired. A survey skips them while all members serve.
    - ``silent_unlisted``: the members of a serving cluster that have no listed host, and accept no connection.
    """

    survey: Survey
    verdict: Verdict
    answers: Answers = NO_ANSWERS
    leftovers: tuple[Leftover, ...] = ()
    findings: tuple[Finding, ...] = ()
    inventory: Inventory | None = None
    bin_dir: str = ""
    has_key: bool = False
    needs_password: bool = False
    expired: bool = False
    silent_unlisted: tuple[str, ...] = ()

    @property
    def choices(self) -> Choices:
        """The options that the operator has chosen for a recovery."""
        return self.answers.choices

    @cached_property
    def resolver(self) -> names.NameResolver:
        """The names of the cluster's hosts and members."""
        return names.from_survey(self.survey)

    @property
    def powered_off(self) -> tuple[str, ...]:
        """Every name of the hosts and members that are known to be powered off."""
        off = self.choices.powered_off
        return self.resolver.with_other_names(off) if off else ()

    @property
    def exclusions(self) -> Exclusions:
        """The hosts and members that a plan would leave alone."""
        return Exclusions(powered_off=self.powered_off, without=self.choices.without)


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """Run a requorum command, if the operator says yes to ``question``, or if that is empty.

    - ``note``: what the operator should know first.
    - ``declined``: the answers after a no, or None if there is no other way forward.
    - ``done``: the answers after a success, if the command takes the place of a fix by hand.
    - ``previewed``: whether the command discards data, so that ``command`` is only its ``--dry-run``. The guide runs
      the command itself, which shows the same plan before it asks.
    - ``adds_member``: whether it adds a member, which must wait until every listed voter serves.
    """

    command: Suggestion
    question: str
    note: str = ""
    declined: Answers | None = None
    done: Answers | None = None
    previewed: bool = False
    adds_member: bool = False

    @property
    def args(self) -> tuple[str, ...]:
        """The arguments of the command to run."""
        return tuple(word for word in self.command.args if not (self.previewed and word == "--dry-run"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Ask:
    """Ask what only the operator can know.

    ``replies`` has the answers after each fixed reply. The guide stops on ``ENTER`` if that is not among them. The
    topics ``address``, ``backup``, ``binaries`` and ``key`` also take free text; see :func:`after_text`. The
    ``command`` of an ``optional`` question is the one that follows ``ENTER``.
    """

    command: Suggestion
    topic: Topic
    subject: str = ""
    question: str
    note: str = ""
    replies: Mapping[str, Answers]
    optional: bool = False
    refusal: RequorumError | None = None

    @property
    def is_yes_no(self) -> bool:
        """Whether the question is answered with yes or no."""
        return YES in self.replies


@dataclass(frozen=True, slots=True, kw_only=True)
class Way:
    """A way past a fix, which the operator takes by typing ``word``. ``effect`` completes "type WORD to"."""

    word: str
    effect: str
    answers: Answers


@dataclass(frozen=True, slots=True, kw_only=True)
class Fix:
    """Have the operator apply a fix by hand. ``done`` are the answers afterward.

    The problem and its remedy are in ``findings``, or else in ``problem`` and ``remedy``. ``refusal`` is the error that
    the fix gets past, if there is one. The ``command`` of an ``optional`` fix is the one that follows it.
    ``adds_member`` is as for :class:`Run`.
    """

    command: Suggestion
    findings: tuple[Finding, ...] = ()
    problem: str = ""
    remedy: str | Hint = ""
    done: Answers
    ways: tuple[Way, ...] = ()
    optional: bool = False
    adds_member: bool = False
    refusal: RequorumError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """Wait for something that needs no work. ``soon`` says that it usually takes only seconds."""

    command: Suggestion
    reason: str
    done: Answers
    ways: tuple[Way, ...] = ()
    soon: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Done:
    """Do nothing more: the cluster serves with every member that can return."""

    command: Suggestion


Action = Run | Ask | Fix | Wait | Done


def after_kit(answers: Answers, path: str) -> Answers:
    """Return the answers after the operator has given a recovery kit, which has both the backups and their key."""
    return replace(answers, kit=path).settle("backup")


def after_text(ask: Ask, answers: Answers, text: str) -> Answers | None:
    """Return the answers after a reply that is not one of the fixed ones, or None if the question takes no such reply."""
    if ask.topic == "backup":
        found = [path for path in answers.choices.snapshots if path != answers.backup]
        return replace(answers.choose(snapshots=(*found, text)), backup=text)
    if ask.topic == "key":
        return replace(answers, identities=(*answers.identities, text))
    if ask.topic == "binaries":
        return replace(answers.after_command(()), etcd_dir=text)
    if ask.topic == "address":
        addresses = (*answers.choices.change_address, f"{ask.subject}={text}")
        return answers.choose(change_address=addresses).settle("address", ask.subject)
    return None
