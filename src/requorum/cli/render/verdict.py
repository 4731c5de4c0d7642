"""Print the verdict screen: the headline, the members, the findings and the recovery sources."""

import enum
from collections.abc import Sequence
from dataclasses import dataclass, replace

from rich.table import Table

from requorum.base.messages.phrases import format_count
from requorum.base.shell.shellwords import quote
from requorum.cli.render import finding_groups
from requorum.cli.render.common import new_table
from requorum.cli.terminal import console
from requorum.reports.status import Item
from requorum.survey.evidence.member_state import is_examined
from requorum.survey.evidence.model import SHORT_END, DbEvidence, MemberEvidence, Survey, Unknown
from requorum.survey.evidence.revision_bumps import may_include_bump
from requorum.verdict import model
from requorum.verdict.cause import FILE_DAMAGE, states
from requorum.verdict.checks.leftovers import set_aside_paths, unfinished_run_findings
from requorum.verdict.checks.members import describe_unusable, is_inaccessible, is_not_located
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.summary import Headline, describe_tie, summarize
from requorum.verdict.model import Cause, Finding, Source, Verdict
from requorum.verdict.recovery import ranking
from requorum.verdict.rules import describe_facts, rule_reason

MAX_SOURCES = 3
"""The number of recovery sources to list when the verdict recommends one and ``--explain`` is not given."""
MAX_ROWS = 23
"""The height of a standard 24-row terminal, minus one row for the shell prompt or a question."""
_VERDICT_COLORS = {"healthy": "green", "start as is": "green", "rebuild": "yellow", "replace members": "yellow"}


_KIND_LABELS = {
    model.OWN_LOG: "db + WAL",
    model.MERGED_LOG: "merged WAL",
    model.BARE_DB: "db only",
    model.SNAPSHOT: "snapshot",
}


def print_verdict(
    survey: Survey,
    verdict: Verdict,
    *,
    wide: bool = False,
    explain: bool = True,
    excluded_rules: bool = True,
    following: str = "",
    needs: str = "",
    named: Source | None = None,
    unfinished: Sequence[Item] = (),
    one_screen: bool = False,
    question_rows: int = 0,
    explain_option: str = "--explain",
    offer_verify: bool = False,
) -> bool:
    """Print a verdict, followed by the members, the findings and the recovery sources.

    Return whether the ``question_rows`` will push the top of the headline off the screen.

    - ``explain``: print every detail, including the rule and reasoning behind the verdict.
    - ``excluded_rules``: with ``explain``, also list the facts that exclude the other rules.
    - ``following``: the command to run next.
    - ``needs``: why the ``following`` command would be refused.
    - ``named``: the recovery source that the operator has chosen.
    - ``unfinished``: unfinished runs to report above the verdict, in place of the findings about them.
    - ``one_screen``: on a terminal, omit details to fit ``MAX_ROWS``.
    - ``question_rows``: the rows between the verdict and the line of a question, if one follows. No finding is then
      left out to save space.
    - ``explain_option``: the current command's option that prints every detail.
    - ``offer_verify``: suggest ``--verify`` after a quick survey. The current command must have that option.
    """
    screen = console.console()
    brief = one_screen and screen.is_terminal and not explain
    source = named or verdict.source
    headline = summarize(survey, verdict, named)
    if offer_verify and headline.confidence == "probable":
        headline = replace(headline, reason=f"{headline.reason}; add --verify to read every file in full")
    page = _VerdictPage(
        screen=screen,
        survey=survey,
        verdict=verdict,
        headline=headline,
        tie="" if named or brief else describe_tie(survey, verdict),
        source=source,
        command=following,
        obstacle=needs,
        unfinished=unfinished,
        wide=wide,
        explain=explain,
        excluded_rules=excluded_rules,
        brief=brief,
        question_rows=question_rows,
        explain_option=explain_option,
    )
    if not brief:
        page.print(_Detail(0))
        return False
    omit = page.choose_omissions()
    # The top of a long page scrolls away, so the remedy and the loss move down to the question.
    headline_last = question_rows > 0 and page.height(omit) > MAX_ROWS
    scrolls_off = headline_last and page.rows_from_headline(omit) > MAX_ROWS
    page.print(omit, headline_last=headline_last)
    return scrolls_off


def verdict_line(verdict: Verdict) -> console.StyledText:
    """Return the line that gives the verdict's kind."""
    return console.styled("verdict: ", (verdict.kind, f"bold {_VERDICT_COLORS.get(verdict.kind, 'red')}"))


def print_cause(screen: console.Screen, cause: Cause) -> None:
    """Print the line that says why etcd is down."""
    subject = "" if cause.subject == "cluster" else f"{cause.subject}: "
    screen.print(console.styled("cause: ", (f"{subject}{cause.text}", "bold")))


def print_outcome(screen: console.Screen, verdict: Verdict, headline: Headline, *, evidence: bool = True) -> None:
    """Print the first lines of the verdict screen: the cause, the verdict, the loss and the confidence."""
    if cause := verdict.cause:
        print_cause(screen, cause)
        for label, text in (("evidence", cause.evidence if evidence else ""), ("fix", cause.fix)):
            if text:
                screen.print(f"  {label}: {text}")
    screen.print(verdict_line(verdict))
    screen.print(f"  summary: {headline.description}")
    if headline.loss:
        # An unknown loss usually ends with the reason that the next line gives.
        screen.print(console.styled("  loss: ", (headline.loss.removesuffix(f": {headline.reason}"), "bold")))
    if headline.confidence not in ("seen", "undecided"):
        screen.print(console.styled("  ", (headline.confidence, "bold"), f": {headline.reason}"))


class _Detail(enum.Flag):
    """The parts of the verdict screen that may be omitted, least important first."""

    EXTRA_SOURCES = enum.auto()
    INFO_FINDINGS = enum.auto()
    SNAPSHOT_LIST = enum.auto()
    RULE = enum.auto()
    AGE = enum.auto()
    WARNING_TEXT = enum.auto()
    MEMBER_TABLE = enum.auto()
    EVIDENCE = enum.auto()
    SOURCE_NOTES = enum.auto()
    BLANK_LINES = enum.auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class _VerdictPage:
    """The verdict screen. Each method that prints a section returns labels for the details that it omitted."""

    screen: console.Screen
    survey: Survey
    verdict: Verdict
    headline: Headline
    tie: str
    source: Source | None
    command: str
    obstacle: str
    unfinished: Sequence[Item]
    wide: bool
    explain: bool
    excluded_rules: bool
    brief: bool
    question_rows: int
    explain_option: str

    def choose_omissions(self) -> _Detail:
        """Return the details to omit so that the page fits ``MAX_ROWS``, or comes as close to that as possible."""
        always, optional = _Detail(0), ~_Detail.EVIDENCE
        if self.question_rows:
            if self.verdict.cause and self.verdict.cause.code in FILE_DAMAGE:  # the survey has seen that itself
                optional |= _Detail.EVIDENCE
            always = _Detail.WARNING_TEXT  # only that of routine warnings
            # The age stays, because a recent first start may be the only sign that the cluster was wiped.
            optional &= ~(_Detail.AGE | _Detail.INFO_FINDINGS | _Detail.SOURCE_NOTES | _Detail.EXTRA_SOURCES)
            if not self.survey.powered_off and not all(member.reachable for member in self.survey.members):
                optional &= ~_Detail.MEMBER_TABLE  # the question is whether the other members are enough
            if self.verdict.kind != model.UNDECIDED:  # otherwise the question is which source to use
                always |= _Detail.EXTRA_SOURCES
        if self.height(always) <= MAX_ROWS:
            return always
        omit = always | optional
        limit = max(MAX_ROWS, self.height(omit))
        for detail in reversed(list(optional & ~always)):
            if self.height(omit & ~detail) <= limit:
                omit &= ~detail
        return omit

    def height(self, omit: _Detail) -> int:
        """Return the rows that the page takes, including those that lead up to a question."""
        return self.screen.count_rows(lambda: self.print(omit)) + self.question_rows

    def rows_from_headline(self, omit: _Detail) -> int:
        """Return the rows from the top of the headline to a question, if the headline is printed last."""

        def print_top() -> None:
            for item in self.unfinished:
                self._print_unfinished(item)
            for print_section in (self._print_members, self._print_findings, self._print_sources):
                print_section(omit)

        return self.height(omit) - self.screen.count_rows(print_top)

    def print(self, omit: _Detail, *, headline_last: bool = False) -> None:
        """Print the page without the details in ``omit``, and end with a line that lists what was omitted."""
        verdict = self.verdict
        for item in self.unfinished:
            self._print_unfinished(item)
        sections = (self._print_headline, self._print_members, self._print_findings, self._print_sources)
        if headline_last:
            sections = (self._print_members, self._print_findings, self._print_sources, self._print_headline)
        omitted = [label for print_section in sections for label in print_section(omit)]
        if self.explain:
            self.screen.print()
            for fact, letters in describe_facts(verdict.rule_code) if self.excluded_rules else ():
                self.screen.item("- ", fact + (f" (excludes rule {', '.join(letters)})" if letters else ""))
            rule = f"{verdict.rule} ({verdict.rule_code})" if verdict.rule_code else verdict.rule
            for line in (f"rule {rule}: {rule_reason(verdict.rule_code)}", *verdict.proof):
                self.screen.item("- ", line)
            if verdict.first_source_by and not verdict.has_quorum:
                self.screen.item("- ", ranking.explain(verdict.first_source_by))
        elif omitted or verdict.proof:
            self._separate(omit)
            self.screen.print(f"add {self.explain_option} to see {', '.join(omitted) or 'the reasoning'}")

    def _separate(self, omit: _Detail) -> None:
        if _Detail.BLANK_LINES not in omit:
            self.screen.print()

    def _finding_about(self, item: Item) -> Finding | None:
        return unfinished_run_findings(self.survey).get(item.run)

    def _print_unfinished(self, item: Item) -> None:
        text = f"run {item.run} {item.what}"
        if danger := self._finding_about(item):
            text = f"{danger.subject}: {text}; the run has set data aside in {set_aside_paths(self.survey, item.run)}"
        if not item.command:
            advice = "wait for the run to finish"
        elif self.command.startswith(item.command) and not self.verdict.refusal:
            advice = "finish the run with the command on the line labeled 'next'"
        else:
            advice = f"finish the run with `{item.advice.text}`"
        if danger and item.rollback_preview:
            advice += f", or put the data back with `requorum rollback {quote(item.run)}`"
        label = ("danger: ", finding_groups.LEVEL_STYLES["danger"]) if danger else "unfinished: "
        self.screen.print(console.styled(label, f"{text}; before you act on the verdict below, {advice}"))

    def _print_headline(self, omit: _Detail) -> list[str]:
        screen, verdict, headline = self.screen, self.verdict, self.headline
        reason, omitted = headline.reason, []
        print_outcome(screen, verdict, headline, evidence=_Detail.EVIDENCE not in omit)
        if _Detail.EVIDENCE in omit and verdict.cause and verdict.cause.evidence:
            omitted.append("evidence")
        if headline.confidence in ("seen", "undecided") and reason not in headline.description:
            if _Detail.RULE in omit:
                omitted.append("the rule")
            else:
                screen.print(f"  {'reason' if headline.confidence == 'seen' else 'undecided'}: {reason}")
        # The age of a backup may be the only indication of how much is lost.
        age = headline.brief_age if self.brief else headline.age
        if age and _Detail.AGE in omit and not (self.source and self.source.from_snapshot):
            omitted.append("data age")
        elif age:
            screen.print(f"  age: {age}")
        if self.tie:
            screen.print(f"  tie: {self.tie}")
        if verdict.refusal:
            refusal = "; ".join(filter(None, [verdict.refusal, verdict.refusal_hint]))
            screen.print(console.styled("  refused: ", (refusal, "yellow")))
            return omitted
        if self.obstacle:
            screen.print(console.styled("  blocked: ", (self.obstacle, "yellow")))
        if self.command:
            screen.print(console.styled("  next: ", (self.command, "bold")), soft_wrap=True)
        return omitted

    def _print_members(self, omit: _Detail) -> list[str]:
        survey, omitted = self.survey, []
        if _Detail.MEMBER_TABLE in omit:
            omitted.append("members")
        elif survey.members:
            self._separate(omit)
            self.screen.print(member_table(survey, wide=self.wide))
        if survey.snapshots and _Detail.SNAPSHOT_LIST in omit:
            if self.question_rows and not (self.source and self.source.loss.proven_none):
                self._print_other_backups()  # one of them may be the better source
            return [*omitted, "snapshots"]
        for snapshot in survey.snapshots:
            state = snapshot.db.unknown if isinstance(snapshot.db, Unknown) else f"revision {snapshot.db.revision}"
            name = f"{snapshot.name} (found)" if snapshot.found and snapshot.host else snapshot.name
            self.screen.print(f"{name}: {state}")
        newest = None if _Detail.SNAPSHOT_LIST in omit else survey.stores.newest
        if newest and all(file.path != newest.path for file in survey.snapshots):
            self.screen.print(f"snapshot {newest.path}: revision {newest.revision} (stored, not downloaded)")
        if survey.snapshots:
            self._print_other_backups()
        return omitted

    def _print_other_backups(self) -> None:
        if count := self.survey.other_backups:
            others = format_count(count, "other backup")
            self.screen.print(f"{others} skipped; to use one, recover with `--source 'snapshot FILE'`")

    def _print_findings(self, omit: _Detail) -> list[str]:
        reported = [self._finding_about(item) for item in self.unfinished]
        complete = [finding for finding in self.verdict.findings if finding not in reported]
        if not self.explain:
            complete = [finding for finding in complete if not self._is_the_cause(finding)]
            complete = finding_groups.generalize_paths(self.survey, complete)
        shown = complete if self.explain else finding_groups.without_echoes(complete)
        if _Detail.INFO_FINDINGS in omit:
            shown = [finding for finding in shown if finding.level != "info" or self._is_essential(finding)]
        if self.brief:
            shown = self._shorten(shown, omit)
        if shown:
            self._separate(omit)
            dangers_last = self.brief and self.question_rows > 0  # nearest to the question, where they stay in view
            levels = list(finding_groups.LEVEL_STYLES)
            shown = sorted(shown, key=lambda finding: levels.index(finding.level), reverse=dangers_last)
            finding_groups.print_findings(self.screen, shown, self.verdict.cause.fix if self.verdict.cause else "")
        return [] if set(shown) == set(complete) else ["full findings"]

    def _is_essential(self, finding: Finding) -> bool:
        if finding.code == "places-searched":  # an undecided verdict names what to read first
            return self.verdict.kind != model.UNDECIDED
        return finding_groups.is_essential(finding)

    def _shorten(self, findings: Sequence[Finding], omit: _Detail) -> list[Finding]:
        # Without a source, the path of a missing file may show that the wrong directory was read.
        damage = finding_groups.file_damage(self.survey, findings, with_missing=bool(self.verdict.sources))
        exits = finding_groups.exits_from_damage(self.survey, findings)
        others = [finding for finding in findings if finding not in damage and finding not in exits]
        if _Detail.WARNING_TEXT in omit:
            others = finding_groups.shorten(others, only_routine=self.question_rows > 0)
        states = {member.name: file_state(self.survey, member) for member in self.survey.members}
        return [*finding_groups.one_per_member(damage, states), *others]

    def _is_the_cause(self, finding: Finding) -> bool:
        cause = self.verdict.cause
        return cause is not None and states(cause, finding) and finding.fix in cause.fix

    def _print_sources(self, omit: _Detail) -> list[str]:
        verdict = self.verdict
        shown: Sequence[Source] = verdict.sources
        if verdict.has_quorum or ((verdict.start or verdict.rule_code == "members-not-examined") and not self.explain):
            return []
        if verdict.kind == model.UNDECIDED:
            shown = model.without_redundant(shown) if _Detail.EXTRA_SOURCES in omit else shown
        elif verdict.divergent_sources and not self.explain:
            shown = verdict.options
        elif not self.explain:
            shown = () if _Detail.EXTRA_SOURCES in omit else shown[:MAX_SOURCES]
        reasons = _Detail.SOURCE_NOTES not in omit
        if shown:
            self._separate(omit)
            print_sources(self.screen, self.survey, verdict, shown, reasons=reasons)
        if not reasons and any(needs_reason(verdict, source) for source in shown):
            return ["all source details"]
        hidden = len(verdict.sources) - len(shown)
        return [f"{hidden} {'more ' if shown else ''}source{'s' * (hidden > 1)}"] if hidden else []


def member_table(survey: Survey, *, wide: bool) -> Table:
    """Return the table of the members' states and files."""
    columns = ["member", "state", ">WAL term/index", ">db revision", ">after replay", "files"]
    result = new_table(*columns, *(("data dir", "member ID") if wide else ()))
    for member in survey.members:
        wal, replay = member.known_log, member.known_tail
        result.add_row(
            member.name,
            _process_state(member),
            f"{wal.last_term}/{wal.last_index}" if wal else "-",
            _format_db_revision(member),
            f"{'<= ' if replay.doubts else ''}{replay.revision}" if replay else "-",
            file_state(survey, member),
            *((member.data_dir, f"{wal.member_id:x}" if wal else "?") if wide else ()),
        )
    return result


def _process_state(member: MemberEvidence) -> str:
    running = member.known_live or (member.known_process and member.known_process.running)
    if not is_examined(member):
        return "running, not examined" if running else "not examined"
    return "running" if running else "stopped"


def file_state(survey: Survey, member: MemberEvidence) -> str:
    """Return the state of a member's db and WAL in a few words."""
    if is_inaccessible(survey, member) or is_not_located(member):
        return "not read" if member.reachable else "unreachable"
    problems = []
    for name, file in (("WAL", member.log), ("db", member.db)):
        if isinstance(file, Unknown):
            problems.append(describe_unusable(name, file))
        elif file.faults:
            problems.append(f"{name} damaged")
        elif isinstance(file, DbEvidence):
            problems += [] if file.sound else ["db lacks revisions"]
            problems += ["db fails checks"] if file.known_footing and file.known_footing.kind == "refuted" else []
        elif file.end == SHORT_END:
            problems.append("WAL truncated")
    return ", ".join(problems) or ("intact" if survey.verified else "partly read")


def needs_reason(verdict: Verdict, source: Source) -> bool:
    """Return True if the source's data loss is unknown and the verdict's summary does not already give the reason."""
    return not source.loss.known and any(reason not in verdict.summary for reason in source.loss.why[:1])


def print_sources(
    screen: console.Screen,
    survey: Survey,
    verdict: Verdict,
    sources: Sequence[Source],
    *,
    reasons: bool,
    revisions: bool = True,
) -> None:
    """Print a table of recovery sources, numbered by their rank in ``verdict``.

    If a source's data loss needs more explanation than fits the column, it is described in a footnote. With
    ``reasons``, a footnote also explains why a loss is unknown. Omit the ``revisions`` for different timelines, where
    they would suggest an order.
    """
    lines = [("", "source", "revision", "writes lost", "ID for --source")]
    footnotes: dict[str, list[str]] = {}
    for source in sources:
        rank, loss = str(verdict.sources.index(source) + 1), source.loss
        complex_loss = rolled_back.writes_missing_from(survey, source) or (
            not loss.exact and may_include_bump(loss.at_most)
        )
        if complex_loss or (reasons and needs_reason(verdict, source)):
            footnotes.setdefault(rolled_back.full_loss_text(survey, source), []).append(rank)
        label = _KIND_LABELS[source.kind] if source.db else "WAL only"
        label = "snapshot + WAL" if source.from_snapshot and source.pieces else label
        label = f"salvage{' + WAL' if source.pieces else ''}" if source.salvage else label
        revision = f"{'' if source.revision_exact else '<= '}{source.revision}"
        lost = "see below" if complex_loss else _format_loss(source)
        lines.append((rank, label, revision, lost, source.id))
    # A rich table would break a long ID in the middle of a path, so the columns are aligned here.
    aligns = {0: "<", 1: "<", 2: ">", 3: "<"} if revisions else {0: "<", 1: "<", 3: "<"}
    widths = {column: max(len(line[column]) for line in lines) for column in aligns}
    for line in lines:
        screen.item("".join(f"{line[column]:{align}{widths[column]}}  " for column, align in aligns.items()), line[4])
    for text, ranks in footnotes.items():
        screen.print(f"note: source{'s' * (len(ranks) > 1)} {', '.join(ranks)}: {text}")


def _format_loss(source: Source) -> str:
    loss = source.loss
    if loss.empty:
        return "any (it is empty)"
    if not loss.known:
        return "unknown (last resort)" if source.last_resort else "unknown"
    count = str(loss.at_most) if loss.exact or not loss.at_most else f"at most {loss.at_most}"
    return count + (" (unproven)" if loss.unproven else "")


def _format_db_revision(member: MemberEvidence) -> str:
    """A damaged db in which no record was reached has the revision of an empty one, which would mislead."""
    db = member.readable_db
    return str(db.revision) if db and not (db.faults and db.revision <= 1) else "-"
